package main

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const isrPollInterval = 20 * time.Millisecond

// describe returns the IDs of the brokers, and the topic's partitions.
func describe(client *kgo.Client) ([]int32, []kmsg.MetadataResponseTopicPartition) {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: topic}}
	response, err := request.RequestWith(context.Background(), client)
	check(err, "get the metadata")
	check(kerr.ErrorForCode(response.Topics[0].ErrorCode), "get the metadata")
	var nodes []int32
	for _, broker := range response.Brokers {
		nodes = append(nodes, broker.NodeID)
	}
	return nodes, response.Topics[0].Partitions
}

// newReassigner gives each partition a replica on every broker, and waits until all are in sync. The leaders stay.
func newReassigner(int) worker {
	client := connect()
	nodes, partitions := describe(client)
	plan := kmsg.AlterPartitionAssignmentsRequestTopic{Topic: *topic}
	for _, partition := range partitions {
		target := kmsg.NewAlterPartitionAssignmentsRequestTopicPartition()
		target.Partition, target.Replicas = partition.Partition, partition.Replicas
		for _, node := range nodes {
			if !slices.Contains(target.Replicas, node) {
				target.Replicas = append(target.Replicas, node)
			}
		}
		plan.Partitions = append(plan.Partitions, target)
	}
	lacksReplica := func(partition kmsg.MetadataResponseTopicPartition) bool { return len(partition.ISR) < len(nodes) }
	return func(*atomic.Bool) {
		reassign(client, plan)
		for slices.ContainsFunc(partitions, lacksReplica) {
			time.Sleep(isrPollInterval)
			_, partitions = describe(client)
		}
	}
}

func reassign(client *kgo.Client, plan kmsg.AlterPartitionAssignmentsRequestTopic) {
	request := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	request.Topics = append(request.Topics, plan)
	response, err := request.RequestWith(context.Background(), client)
	check(err, "add replicas")
	check(kerr.ErrorForCode(response.ErrorCode), "add replicas")
	for _, reassigned := range response.Topics {
		for _, partition := range reassigned.Partitions {
			check(kerr.ErrorForCode(partition.ErrorCode), "add replicas")
		}
	}
}
