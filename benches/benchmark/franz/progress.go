package main

import (
	"fmt"
	"log"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const reportInterval = 50 * time.Millisecond

// done is the progress of all clients.
var done progress

type progress struct {
	// Records, or in the loads of the coordinators, commits.
	total   atomic.Int64
	batches batchCounts

	mutex       sync.Mutex
	latenciesUs []int64
	burstStart  time.Time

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
	line := strconv.AppendInt([]byte("progress "), p.total.Load(), 10)
	for _, latency := range latencies {
		line = strconv.AppendInt(append(line, ' '), latency, 10)
	}
	fmt.Printf("%s\n", line)
}

func (p *progress) reportRepeatedly() {
	for range time.Tick(reportInterval) {
		p.report()
	}
}

// startBurst starts the burst's clock, or starts it again.
func (p *progress) startBurst() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.burstStart = time.Now()
}

func (p *progress) endBurst() {
	p.mutex.Lock()
	elapsed := time.Since(p.burstStart)
	p.mutex.Unlock()
	p.report()
	p.reporting.Lock()
	defer p.reporting.Unlock()
	p.batches.report()
	fmt.Printf("burst %d\n", elapsed.Microseconds())
}

// repeat runs an operation at least once, and reports the latency of each. The operation returns what it adds to the total.
func repeat(stop *atomic.Bool, limit int, operation func(completed int) int) {
	for completed := 0; completed == 0 || (!stop.Load() && (limit == 0 || completed < limit)); {
		called := time.Now()
		added := operation(completed)
		done.addLatency(time.Since(called))
		done.total.Add(int64(added))
		completed += added
	}
}

// check ends the program if an action on the topic has failed.
func check(err error, action string) {
	if err != nil {
		log.Fatalf("cannot %s for the load on %s: %v", action, *topic, err)
	}
}
