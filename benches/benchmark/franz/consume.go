package main

import (
	"context"
	"encoding/binary"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// positions has a reader's next offset in each partition. The loads leave no gaps between offsets.
type positions map[int32]int64

// advance ends the program unless the `count` records from offset `first` to `last` directly follow the earlier ones.
func (p positions) advance(partition int32, first, last int64, count int) {
	next, isKnown := p[partition]
	if (isKnown && first != next) || last-first+1 != int64(count) {
		log.Fatalf("%s-%d returned %d records from offset %d to %d, but the next offset was %d",
			*topic, partition, count, first, last, next)
	}
	p[partition] = last + 1
	done.total.Add(int64(count))
}

// newConsumer reads a backlog of -records, or else what a producer with a rate writes on the same machine.
func newConsumer(int) worker {
	start := kgo.NewOffset().AtEnd()
	if *fromStart {
		start = kgo.NewOffset().AtStart()
	}
	client := connect(kgo.ConsumeTopics(*topic), kgo.ConsumeStartOffset(start))
	return func(*atomic.Bool) {
		read := positions{}
		for consumed := 0; *records == 0 || consumed < *records; {
			fetches := client.PollFetches(context.Background())
			now := time.Now()
			check(fetches.Err(), "consume")
			leaveOutConnecting()
			fetches.EachPartition(func(fetched kgo.FetchTopicPartition) {
				if *records == 0 {
					reportLatencies(fetched.Records, now)
				}
				if count := len(fetched.Records); count > 0 {
					read.advance(fetched.Partition, fetched.Records[0].Offset, fetched.Records[count-1].Offset, count)
					consumed += count
				}
			})
		}
	}
}

// leaveOutConnecting starts the clock at the first records of any consumer, as rdkafka_performance does.
var leaveOutConnecting = sync.OnceFunc(done.startBurst)

func reportLatencies(received []*kgo.Record, now time.Time) {
	for _, record := range received {
		if len(record.Value) < timeBytes {
			log.Fatalf("offset %d of partition %d has no send time; use a new topic", record.Offset, record.Partition)
		}
		done.addLatency(now.Sub(time.Unix(0, int64(binary.BigEndian.Uint64(record.Value)))))
	}
}
