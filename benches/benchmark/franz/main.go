// Command franz-load runs the benchmark's loads with franz-go, or over HTTP.
//
// A client has franz-go's default settings, which include acks=all and idempotence, except that it does not compress,
// and that several producers divide one default buffer between them.
//
// Every 50 ms the program prints "progress TOTAL LATENCY...": the records or operations that have completed so far, and
// the latencies in microseconds since the previous line. Any error ends it with status 1, and so does a gap in what a
// consumer reads. It also exits when its standard input closes.
//
// The clients work in bursts. Once all their work is acknowledged, the program reports its progress and prints
// "burst MICROSECONDS".
//
//   - By default, one burst lasts until the line "stop" on standard input.
//   - With -bursts, each line of standard input starts a burst of that many milliseconds.
//   - A load of a fixed size, such as one with -records, exits after its burst.
package main

import (
	"bufio"
	"flag"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

var (
	load        = flag.String("load", "", "produce, consume, commit, transact, add-replicas, or an http- load")
	brokers     = flag.String("brokers", "", "bootstrap servers, separated by commas")
	topic       = flag.String("topic", "", "an existing topic")
	clients     = flag.Int("clients", 1, "the number of clients")
	records     = flag.Int("records", 0, "the records that all producers write, or that each consumer reads; 0 for no limit")
	bursts      = flag.Bool("bursts", false, "work only when standard input requests it")
	caFile      = flag.String("ca", "", "enables TLS, and trusts the certificates in this PEM file")
	recordBytes = flag.Int("record-bytes", 1024, "the size of a value")
	valuesFile  = flag.String("values", "", "a file with one value per line, instead of random bytes")
	keys        = flag.Int("keys", 0, "the number of distinct keys; 0 for random ones")
	rate        = flag.Int("rate", 0, "records per second and producer; 0 for no limit")
	lingerMs    = flag.Int("linger-ms", -1, "the producers' linger; negative for franz-go's default")
	compression = flag.String("compression", "none", "none, gzip, snappy, lz4 or zstd")
	leaderAck   = flag.Bool("leader-ack", false, "use acks=1, and therefore no idempotence")
	syncRecords = flag.Int("sync-records", 0, "send this many records, and wait until they are acknowledged or committed")
	ackSampling = flag.Int("ack-sampling", 256, "without -sync-records, report the latency of one record in this many")
	fromStart   = flag.Bool("from-start", false, "consume the whole topic instead of only new records")
	baseURL     = flag.String("url", "", "the listener for records over HTTP")
)

// More would overflow the brokers' listen backlog, which is 50 by default.
const concurrentConnects = 32

// A worker does one client's part of a burst. It returns once stop is set or its records are done, and nothing is in flight.
type worker func(stop *atomic.Bool)

// loads has the function that prepares each client of a load.
var loads = map[string]func(index int) worker{
	"produce":       newProducer,
	"consume":       newConsumer,
	"commit":        newCommitter,
	"transact":      newTransactor,
	"add-replicas":  newReassigner,
	"http-produce":  newHTTPProducer,
	"http-batch":    newHTTPBatchProducer,
	"http-stream":   newHTTPStreamProducer,
	"http-range":    newHTTPRangeReader,
	"http-events":   newHTTPEventReader,
	"http-consumer": newHTTPConsumer,
}

// share is the number of -records that one of the producers writes.
func share(index int) int {
	return (*records + index) / *clients
}

// prepare works concurrently, because joining a group or starting a producer takes time. The reports start afterwards.
func prepare(newWorker func(int) worker) []worker {
	workers := make([]worker, *clients)
	var preparing sync.WaitGroup
	slots := make(chan struct{}, concurrentConnects)
	for index := range workers {
		slots <- struct{}{}
		preparing.Go(func() {
			workers[index] = newWorker(index)
			<-slots
		})
	}
	preparing.Wait()
	go done.reportRepeatedly()
	return workers
}

func burst(workers []worker, stop *atomic.Bool) {
	var running sync.WaitGroup
	done.startBurst()
	for _, work := range workers {
		running.Go(func() { work(stop) })
	}
	running.Wait()
	done.endBurst()
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("error: ")
	flag.Parse()
	newWorker := loads[*load]
	if newWorker == nil || *brokers == "" || *topic == "" {
		log.Fatal("set -load, -brokers and -topic; -help lists the loads")
	}
	if *recordBytes < timeBytes || min(*clients, *ackSampling) < 1 || min(*records, *keys, *rate, *syncRecords) < 0 {
		log.Fatalf("set at least %d for -record-bytes, 1 for -clients and -ack-sampling, and no negative count", timeBytes)
	}
	workers := sync.OnceValue(func() []worker { return prepare(newWorker) })
	var stop atomic.Bool
	if !*bursts {
		go func() {
			burst(workers(), &stop)
			if !stop.Load() {
				os.Exit(0)
			}
		}()
	}
	// A load must not outlive the harness, because it would fill the disk.
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		milliseconds, _ := strconv.Atoi(input.Text())
		switch {
		case *bursts && milliseconds > 0:
			go func() {
				var elapsed atomic.Bool
				prepared := workers()
				time.AfterFunc(time.Duration(milliseconds)*time.Millisecond, func() { elapsed.Store(true) })
				burst(prepared, &elapsed)
			}()
		case !*bursts && input.Text() == "stop":
			stop.Store(true)
		default:
			log.Fatalf("unexpected input %q; send stop, or with -bursts a positive number of milliseconds", input.Text())
		}
	}
	check(input.Err(), "read standard input")
}
