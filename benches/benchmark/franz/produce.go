package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// franz-go's default. With this many for each of 16 producers, 800 MB would be in flight, and would be acknowledged
	// in bursts that are seconds apart.
	bufferedRecords = 50_000
	// Larger records get the bytes of a buffer of 1 KiB records.
	bufferedBytes = bufferedRecords << 10
	// Without idempotence, franz-go's default is 1. This is its number with idempotence, and Java's default.
	requestsInFlight = 5
	// So many random keys almost certainly reach each of three leaders.
	firstRecords = 24
)

var codecs = map[string]struct {
	codec     kgo.CompressionCodec
	attribute kgo.CompressionCodecType
}{
	"none":   {kgo.NoCompression(), kgo.CodecNone},
	"gzip":   {kgo.GzipCompression(), kgo.CodecGzip},
	"snappy": {kgo.SnappyCompression(), kgo.CodecSnappy},
	"lz4":    {kgo.Lz4Compression(), kgo.CodecLz4},
	"zstd":   {kgo.ZstdCompression(), kgo.CodecZstd},
}

// batchCounts shows what the producers really sent. franz-go does not compress a batch that would not shrink.
type batchCounts struct {
	batches, records, recordsWithCodec, plainBytes, sentBytes atomic.Int64
}

var _ kgo.HookProduceBatchWritten = new(batchCounts)

func (c *batchCounts) OnProduceBatchWritten(_ kgo.BrokerMetadata, _ string, _ int32, batch kgo.ProduceBatchMetrics) {
	c.batches.Add(1)
	c.records.Add(int64(batch.NumRecords))
	if kgo.CompressionCodecType(batch.CompressionType) == codecs[*compression].attribute {
		c.recordsWithCodec.Add(int64(batch.NumRecords))
	}
	c.plainBytes.Add(int64(batch.UncompressedBytes))
	c.sentBytes.Add(int64(batch.CompressedBytes))
}

// report prints "batches" and the totals, if there are any.
func (c *batchCounts) report() {
	if batches := c.batches.Load(); batches > 0 {
		fmt.Println("batches", batches, c.records.Load(), c.recordsWithCodec.Load(), c.plainBytes.Load(), c.sentBytes.Load())
	}
}

func producerOptions() []kgo.Opt {
	chosen, isKnown := codecs[*compression]
	if !isKnown {
		log.Fatalf("unknown codec %q; -help lists the codecs", *compression)
	}
	buffered := max(min(bufferedRecords, bufferedBytes / *recordBytes) / *clients, *syncRecords, 1)
	options := []kgo.Opt{
		kgo.DefaultProduceTopic(*topic), kgo.ProducerBatchCompression(chosen.codec), kgo.MaxBufferedRecords(buffered),
	}
	if *lingerMs >= 0 {
		options = append(options, kgo.ProducerLinger(time.Duration(*lingerMs)*time.Millisecond))
	}
	if *leaderAck {
		options = append(options, kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite(),
			kgo.MaxProduceRequestsInflightPerBroker(requestsInFlight))
	}
	// The hook starts a goroutine for each request, so the other loads go without it.
	if chosen.attribute != kgo.CodecNone {
		options = append(options, kgo.WithHooks(&done.batches))
	}
	return options
}

type producer struct {
	index     int
	client    *kgo.Client
	nextValue func() []byte
}

func newProducer(index int) worker {
	if *records > 0 && share(index) == 0 {
		return func(*atomic.Bool) {}
	}
	p := producer{index, connect(producerOptions()...), valueSource(index)}
	if *syncRecords > 0 {
		return p.produceSynchronously
	}
	if *rate > 0 && *clients > 1 {
		p.openConnections()
	}
	return p.produce
}

// openConnections writes to every leader. At a low rate, a client would otherwise still connect during the measurement.
func (p producer) openConnections() {
	first := make([]*kgo.Record, firstRecords)
	for index := range first {
		first[index] = &kgo.Record{Key: key(index), Value: p.nextValue()}
	}
	check(p.client.ProduceSync(context.Background(), first...).FirstErr(), "produce")
	done.total.Add(firstRecords)
}

// produceSynchronously has one batch in flight. Its records have the same key, so that they go to one partition.
func (p producer) produceSynchronously(stop *atomic.Bool) {
	repeat(stop, share(p.index), func(sent int) int {
		batch, batchKey := make([]*kgo.Record, *syncRecords), key(sent)
		for index := range batch {
			batch[index] = &kgo.Record{Key: batchKey, Value: p.nextValue()}
		}
		// This ends the linger as soon as the batch is complete.
		check(p.client.ProduceSync(context.Background(), batch...).FirstErr(), "produce")
		return len(batch)
	})
}

func (p producer) produce(stop *atomic.Bool) {
	acknowledged := func(_ *kgo.Record, err error) {
		check(err, "produce")
		done.total.Add(1)
	}
	started, limit := time.Now(), share(p.index)
	// The producers take turns within each interval, instead of all sending at its start.
	phase := float64(p.index) / float64(*clients)
	for sent := 0; sent == 0 || (!stop.Load() && sent != limit); sent++ {
		record := &kgo.Record{Key: key(sent), Value: p.nextValue()}
		if *rate > 0 {
			due := started.Add(time.Duration((float64(sent) + phase) / float64(*rate) * float64(time.Second)))
			if early := time.Until(due); early > 0 {
				// A wake-up for each record would take CPU from the brokers.
				time.Sleep(max(early, time.Millisecond))
			}
			record.Value = bytes.Clone(record.Value)
			binary.BigEndian.PutUint64(record.Value, uint64(time.Now().UnixNano()))
		}
		promise := acknowledged
		if sent%*ackSampling == 0 {
			called := time.Now()
			promise = func(record *kgo.Record, err error) {
				acknowledged(record, err)
				done.addLatency(time.Since(called))
			}
		}
		p.client.Produce(context.Background(), record, promise)
	}
	check(p.client.Flush(context.Background()), "produce")
}
