package main

import (
	"context"
	"log"
	"math"
	"slices"
	"sync"
	"time"
)

const (
	callTimeout = 10 * time.Second
	// pauseAfterFailure keeps a worker from spinning while the cluster is down.
	pauseAfterFailure = 50 * time.Millisecond
	progressInterval  = 30 * time.Second
)

// A worker makes calls until the context ends, and waits for the last of them.
type worker func(ctx context.Context, r *recorder)

// An operation makes calls, and returns the time from which its latency counts.
type operation func(ctx context.Context) (start time.Time, err error)

type report struct {
	Seconds        float64            `json:"seconds"`
	Operations     map[string]summary `json:"operations"`
	Failures       int                `json:"failures"`
	FirstFailure   string             `json:"first_failure,omitempty"`
	VerifiedEvents int                `json:"verified_events"`
	WatchError     string             `json:"watch_error,omitempty"`
}

// A summary describes the successful operations with one name.
type summary struct {
	Count     int     `json:"count"`
	PerSecond float64 `json:"per_second"`
	P50       float64 `json:"p50_ms"`
	P99       float64 `json:"p99_ms"`
	Max       float64 `json:"max_ms"`
}

type recorder struct {
	mutex        sync.Mutex
	latencies    map[string][]time.Duration
	failures     int
	firstFailure string
}

// run runs all workers for the given time.
func run(workers []worker, duration time.Duration) report {
	ctx, cancel := context.WithTimeout(context.Background(), duration)
	defer cancel()

	r := &recorder{latencies: map[string][]time.Duration{}}
	start := time.Now()
	var group sync.WaitGroup
	for _, work := range workers {
		group.Go(func() { work(ctx, r) })
	}
	for sleep(ctx, progressInterval) {
		r.logProgress()
	}
	group.Wait()
	return r.report(time.Since(start))
}

// closedLoop returns a worker that pauses before each operation.
func closedLoop(name string, pause func() time.Duration, op operation) worker {
	return func(ctx context.Context, r *recorder) {
		for sleep(ctx, pause()) {
			if r.measure(name, op) != nil {
				sleep(ctx, pauseAfterFailure)
			}
		}
	}
}

// openLoop returns a worker that starts operations at the given intervals, however long they take.
func openLoop(name string, interval func() time.Duration, op operation) worker {
	return func(ctx context.Context, r *recorder) {
		var group sync.WaitGroup
		for due := time.Now().Add(interval()); sleep(ctx, time.Until(due)); due = due.Add(interval()) {
			group.Go(func() { _ = r.measure(name, op) })
		}
		group.Wait()
	}
}

// sleep reports whether the context has outlasted the pause.
func sleep(ctx context.Context, pause time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	}
	return ctx.Err() == nil
}

// measure runs an operation. The end of the load does not cancel it, since its outcome would then be unknown.
func (r *recorder) measure(name string, op operation) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	start, err := op(ctx)
	latency := time.Since(start)

	r.mutex.Lock()
	defer r.mutex.Unlock()
	if err == nil {
		r.latencies[name] = append(r.latencies[name], latency)
		return nil
	}
	if r.failures == 0 {
		r.firstFailure = name + ": " + err.Error()
	}
	r.failures++
	return err
}

func (r *recorder) logProgress() {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	succeeded := 0
	for _, latencies := range r.latencies {
		succeeded += len(latencies)
	}
	log.Printf("%d operations have succeeded, and %d have failed", succeeded, r.failures)
}

func (r *recorder) report(elapsed time.Duration) report {
	operations := map[string]summary{}
	for name, latencies := range r.latencies {
		slices.Sort(latencies)
		operations[name] = summary{
			Count:     len(latencies),
			PerSecond: float64(len(latencies)) / elapsed.Seconds(),
			P50:       quantileMillis(latencies, 0.5),
			P99:       quantileMillis(latencies, 0.99),
			Max:       quantileMillis(latencies, 1),
		}
	}
	return report{Seconds: elapsed.Seconds(), Operations: operations, Failures: r.failures, FirstFailure: r.firstFailure}
}

func quantileMillis(sorted []time.Duration, quantile float64) float64 {
	rank := int(math.Ceil(quantile * float64(len(sorted))))
	return float64(sorted[rank-1]) / float64(time.Millisecond)
}
