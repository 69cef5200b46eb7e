package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	loadKeys       = 100
	loadValueBytes = 1000
	// Go etcd handles the renewals of a stream one by one, so at a distance one stream cannot carry all leases.
	leaseStreams = 10
	// The TTL is shorter than a fault, so that the fault can end these leases.
	loadLeaseTTL = 20 * time.Second
	// Grants run side by side, so that the setup is short at a distance too.
	grantsAtOnce = 100
)

// A load is the work that goes on beside the single clients. It uses Go's client with all endpoints.
type load struct {
	etcd *clientv3.Client
}

func newLoad(endpoints []string) *load {
	return &load{newOfficial("load", endpoints...).etcd}
}

// keepLeases grants the leases, and renews them in the background. It records each one that ends.
func (l *load) keepLeases() {
	ctx := context.Background()
	from := source{Client: "load", Kind: "renewed-leases"}
	var streams []clientv3.Lease
	for range leaseStreams {
		streams = append(streams, clientv3.NewLeaseFromLeaseClient(clientv3.RetryLeaseClient(l.etcd), l.etcd, loadLeaseTTL))
	}
	var granted sync.WaitGroup
	for first := range grantsAtOnce {
		granted.Go(func() {
			for number := first; number < *leaseCount; number += grantsAtOnce {
				id := must(l.etcd.Grant(ctx, int64(loadLeaseTTL.Seconds()))).ID
				renewals := must(streams[number%leaseStreams].KeepAlive(ctx, id))
				go func() {
					for range renewals {
					}
					events.add(from, 0, errNotRenewed)
				}()
			}
		})
	}
	granted.Wait()
	events.add(from, int64(*leaseCount), nil)
}

// write starts writes at a steady rate from start to the end of the run, without waiting for earlier ones.
func (l *load) write(start time.Duration, pending *sync.WaitGroup) {
	value := strings.Repeat("x", loadValueBytes)
	period := time.Second / time.Duration(*loadRate)
	// Faults begin at whole seconds. The offset keeps writes from racing with them.
	for at := start + period/2; at < *duration; at += period {
		pending.Go(func() {
			time.Sleep(at - events.now())
			request("load", "load-write", func(ctx context.Context) error {
				_, err := l.etcd.Put(ctx, fmt.Sprint("load/", int(at/period)%loadKeys), value)
				return err
			})
		})
	}
}
