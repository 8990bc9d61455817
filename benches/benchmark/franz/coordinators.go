package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// After CONCURRENT_TRANSACTIONS, franz-go produces again only with new metadata, which by default takes up to 5 s.
// This is the Java producer's wait.
const retryBackoff = 100 * time.Millisecond

// name is a client's group or transactional ID. The harness derives it too, to look up the committed offsets.
func name(index int) string {
	return fmt.Sprintf("%s-%d", *topic, index)
}

// newCommitter is the only member of its group. It commits the number of its commits as the offset of partition 0.
func newCommitter(index int) worker {
	assigned := make(chan struct{})
	announce := sync.OnceFunc(func() { close(assigned) })
	client := connect(kgo.ConsumerGroup(name(index)), kgo.ConsumeTopics(*topic), kgo.DisableAutoCommit(),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { announce() }))
	// The topic is empty, so a poll returns only errors, such as a failure to join.
	go func() {
		for {
			check(client.PollFetches(context.Background()).Err(), "join a group")
		}
	}()
	<-assigned
	processed := kgo.Record{Topic: *topic, LeaderEpoch: -1}
	return func(stop *atomic.Bool) {
		repeat(stop, 0, func(int) int {
			check(client.CommitRecords(context.Background(), &processed), "commit an offset")
			processed.Offset++
			return 1
		})
	}
}

// newTransactor commits transactions of -sync-records records with random keys.
func newTransactor(index int) worker {
	ctx, nextValue := context.Background(), valueSource(index)
	client := connect(append(producerOptions(), kgo.TransactionalID(name(index)), kgo.MetadataMinAge(retryBackoff))...)
	_, _, err := client.ProducerID(ctx)
	check(err, "get a producer ID")
	return func(stop *atomic.Bool) {
		repeat(stop, 0, func(int) int {
			written := make([]*kgo.Record, *syncRecords)
			for index := range written {
				written[index] = &kgo.Record{Key: key(index), Value: nextValue()}
			}
			check(client.BeginTransaction(), "begin a transaction")
			check(client.ProduceSync(ctx, written...).FirstErr(), "produce in a transaction")
			check(client.EndTransaction(ctx, kgo.TryCommit), "commit a transaction")
			return 1
		})
	}
}
