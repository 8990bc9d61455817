// Command franz-load produces or consumes with franz-go until it is killed or its standard input closes.
//
// The client has its default settings, which include acks=all and idempotence, except that it does not compress,
// and that several producers divide one default buffer between them.
// Every 50 ms the program prints "progress TOTAL LATENCY...": the records that were acknowledged or consumed so far, and
// the latencies in microseconds since the previous line. Any error ends it with status 1.
//
// With -bursts, the producers wait for a line of standard input, and produce for that many milliseconds. Once every record
// is acknowledged, the program reports its progress and prints "burst MICROSECONDS". A consumer reads the whole topic.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	reportInterval = 50 * time.Millisecond
	// A producer reports the latency of one acknowledgement in this many.
	ackSampling = 256
	// With a rate, a value starts with the time of its Produce call.
	timeBytes = 8
	// franz-go's default. With this many for each of 16 producers, 800 MB would be in flight, and would be acknowledged
	// in bursts that are seconds apart.
	bufferedRecords = 50_000
)

var (
	brokers     = flag.String("brokers", "", "bootstrap servers, separated by commas")
	topic       = flag.String("topic", "", "an existing topic")
	producers   = flag.Int("producers", 0, "the number of producing clients; with 0, one client consumes new records")
	recordBytes = flag.Int("record-bytes", 1024, "the size of a value")
	rate        = flag.Int("rate", 0, "records per second and producer; 0 for no limit")
	lingerMs    = flag.Int("linger-ms", -1, "the producers' linger; negative for franz-go's default")
	bursts      = flag.Bool("bursts", false, "produce only when standard input requests it")
	caFile      = flag.String("ca", "", "enables TLS, and trusts the certificates in this PEM file")
)

type progress struct {
	records     atomic.Int64
	mutex       sync.Mutex
	latenciesUs []int64
	// Keeps the reports in the order of their totals.
	reporting sync.Mutex
}

func (p *progress) addLatency(latency time.Duration) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.latenciesUs = append(p.latenciesUs, latency.Microseconds())
}

func (p *progress) report() {
	p.reporting.Lock()
	defer p.reporting.Unlock()
	p.mutex.Lock()
	latencies := p.latenciesUs
	p.latenciesUs = nil
	p.mutex.Unlock()
	line := strconv.AppendInt([]byte("progress "), p.records.Load(), 10)
	for _, latency := range latencies {
		line = strconv.AppendInt(append(line, ' '), latency, 10)
	}
	fmt.Printf("%s\n", line)
}

func connect(options ...kgo.Opt) *kgo.Client {
	if *caFile != "" {
		roots := x509.NewCertPool()
		pem, err := os.ReadFile(*caFile)
		if err != nil {
			log.Fatalf("cannot read -ca: %v", err)
		}
		if !roots.AppendCertsFromPEM(pem) {
			log.Fatalf("%s contains no PEM certificate", *caFile)
		}
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(*brokers, ",")...))...)
	if err != nil {
		log.Fatalf("cannot create a client: %v", err)
	}
	return client
}

type producer struct {
	client  *kgo.Client
	payload []byte
}

func newProducer() producer {
	options := []kgo.Opt{kgo.DefaultProduceTopic(*topic), kgo.ProducerBatchCompression(kgo.NoCompression())}
	if *producers > 1 {
		options = append(options, kgo.MaxBufferedRecords(max(bufferedRecords / *producers, 1)))
	}
	if *lingerMs >= 0 {
		options = append(options, kgo.ProducerLinger(time.Duration(*lingerMs)*time.Millisecond))
	}
	payload := make([]byte, *recordBytes)
	for index := range payload {
		payload[index] = byte(rand.Uint32())
	}
	return producer{connect(options...), payload}
}

// produce returns once stop is set and every record is acknowledged.
func (p producer) produce(done *progress, stop *atomic.Bool) {
	acknowledged := func(_ *kgo.Record, err error) {
		if err != nil {
			log.Fatalf("cannot produce to %s: %v", *topic, err)
		}
		done.records.Add(1)
	}
	started := time.Now()
	for sent := 0; sent == 0 || !stop.Load(); sent++ {
		record := &kgo.Record{Key: binary.BigEndian.AppendUint64(nil, rand.Uint64()), Value: p.payload}
		if *rate > 0 {
			due := started.Add(time.Duration(float64(sent) / float64(*rate) * float64(time.Second)))
			if early := time.Until(due); early > 0 {
				// A wake-up for each record would take CPU from the brokers.
				time.Sleep(max(early, time.Millisecond))
			}
			record.Value = append([]byte(nil), p.payload...)
			binary.BigEndian.PutUint64(record.Value, uint64(time.Now().UnixNano()))
		}
		promise := acknowledged
		if sent%ackSampling == 0 {
			called := time.Now()
			promise = func(record *kgo.Record, err error) {
				acknowledged(record, err)
				done.addLatency(time.Since(called))
			}
		}
		p.client.Produce(context.Background(), record, promise)
	}
	if err := p.client.Flush(context.Background()); err != nil {
		log.Fatalf("cannot produce to %s: %v", *topic, err)
	}
}

func burst(all []producer, done *progress, length time.Duration) {
	var stop atomic.Bool
	var running sync.WaitGroup
	started := time.Now()
	time.AfterFunc(length, func() { stop.Store(true) })
	for _, one := range all {
		running.Go(func() { one.produce(done, &stop) })
	}
	running.Wait()
	elapsed := time.Since(started)
	done.report()
	done.reporting.Lock()
	defer done.reporting.Unlock()
	fmt.Printf("burst %d\n", elapsed.Microseconds())
}

// consume reads what a producer with a rate writes on the same machine.
func consume(done *progress) {
	start := kgo.NewOffset().AtEnd()
	if *bursts {
		start = kgo.NewOffset().AtStart()
	}
	client := connect(kgo.ConsumeTopics(*topic), kgo.ConsumeStartOffset(start))
	for {
		fetches := client.PollFetches(context.Background())
		now := time.Now()
		if err := fetches.Err(); err != nil {
			log.Fatalf("cannot consume %s: %v", *topic, err)
		}
		fetches.EachRecord(func(record *kgo.Record) {
			if len(record.Value) < timeBytes {
				log.Fatalf("offset %d of partition %d has no send time; use a new topic", record.Offset, record.Partition)
			}
			done.addLatency(now.Sub(time.Unix(0, int64(binary.BigEndian.Uint64(record.Value)))))
			done.records.Add(1)
		})
	}
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("error: ")
	flag.Parse()
	if *brokers == "" || *topic == "" || *recordBytes < timeBytes || *producers < 0 || *rate < 0 {
		log.Fatalf("set -brokers and -topic, at least %d for -record-bytes, and no negative count", timeBytes)
	}
	var done progress
	all := make([]producer, *producers)
	for index := range all {
		all[index] = newProducer()
		if !*bursts {
			go all[index].produce(&done, new(atomic.Bool))
		}
	}
	if *producers == 0 {
		go consume(&done)
	}
	go func() {
		for range time.Tick(reportInterval) {
			done.report()
		}
	}()
	// A load must not outlive the harness, because it would fill the disk.
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		milliseconds, err := strconv.Atoi(input.Text())
		if err != nil || milliseconds < 1 || !*bursts {
			log.Fatalf("unexpected input %q; with -bursts, send a positive number of milliseconds", input.Text())
		}
		go burst(all, &done, time.Duration(milliseconds)*time.Millisecond)
	}
	if err := input.Err(); err != nil {
		log.Fatalf("cannot read standard input: %v", err)
	}
}
