package main

import (
	"bytes"
	"encoding/json"
	"log"
	"os"
	"sync"
	"time"
)

// A source is a series of requests, a watch or a lease.
type source struct {
	Client string `json:"client"`
	Kind   string `json:"kind"`
	Stream int    `json:"stream"`
}

// An event is an observation. src/sweep/measure.rs describes the kinds and their values.
type event struct {
	source
	AtMs  int64  `json:"at_ms"`
	Value int64  `json:"value"`
	Error string `json:"error,omitempty"`
}

type recorder struct {
	mutex sync.Mutex
	start time.Time
	list  []event
}

var events recorder

func (r *recorder) begin() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.start = time.Now()
	log.Printf("time 0 of the events is %s", r.start.Format(time.RFC3339Nano))
}

// now returns the time since begin, or 0 during the setup.
func (r *recorder) now() time.Duration {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.start.IsZero() {
		return 0
	}
	return time.Since(r.start)
}

func (r *recorder) add(from source, value int64, err error) {
	e := event{source: from, AtMs: r.now().Milliseconds(), Value: value}
	if err != nil {
		e.Error = err.Error()
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.list = append(r.list, e)
}

func (r *recorder) write(path string) error {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	for _, e := range r.list {
		if err := encoder.Encode(e); err != nil {
			return err
		}
	}
	return os.WriteFile(path, lines.Bytes(), 0o644)
}

// recordMachineStalls records when this program did not run. The members then probably did not run either.
func recordMachineStalls() {
	const period = 200 * time.Millisecond
	for {
		start := time.Now()
		time.Sleep(period)
		if late := time.Since(start) - period; late > period {
			events.add(source{Client: "cluster", Kind: "machine-stall"}, late.Milliseconds(), nil)
		}
	}
}
