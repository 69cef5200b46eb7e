package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"k8s.io/apiserver/pkg/storage"
)

const (
	leaseCount    = 200
	leaseInterval = time.Second / 200

	// Each watch cache has a timer of its own for progress requests, so several kinds give independent samples.
	kindsPerRead     = 4
	kindsPerConflict = 2
	listedObjects    = 10

	busyKinds       = 50
	busyKindServers = 3

	podsPerWriter = 16
)

// randomPause spreads calls over the 100 ms of the timer for progress requests. Its mean gives 20 calls a second.
func randomPause() time.Duration {
	return rand.N(100 * time.Millisecond)
}

// timed returns an operation whose latency is that of the whole call.
func timed(call func(ctx context.Context) error) operation {
	return func(ctx context.Context) (time.Time, error) {
		start := time.Now()
		return start, call(ctx)
	}
}

// A renewer updates Leases in turn, which advances the revision past the last event of all other kinds.
type renewer struct {
	server   apiServer
	renewals atomic.Int64
}

func newRenewer(c *cluster) *renewer {
	return &renewer{server: c.newKind(leaseType, 1, leaseCount).servers[0]}
}

// renew updates the next Lease, and returns the revision of the write.
func (r *renewer) renew(ctx context.Context) (string, error) {
	return r.server.update(ctx, int(r.renewals.Add(1)%leaseCount), noHook)
}

func (r *renewer) worker() worker {
	interval := func() time.Duration { return leaseInterval }
	return openLoop("lease update", interval, timed(func(ctx context.Context) error {
		_, err := r.renew(ctx)
		return err
	}))
}

func getOperation(server apiServer) operation {
	return timed(func(ctx context.Context) error { return server.get(ctx, 0, "") })
}

// prepareReads reads kinds that do not change, while Leases are written.
func prepareReads(c *cluster) []worker {
	renewer := newRenewer(c)
	workers := []worker{renewer.worker()}
	for range kindsPerRead {
		getter := c.newKind(configMapType, 1, 1).servers[0]
		lister := c.newKind(configMapType, 1, listedObjects).servers[0]
		revisionGetter := c.newKind(configMapType, 1, 1).servers[0]
		getAtRevision := func(ctx context.Context) (time.Time, error) {
			revision, err := renewer.renew(ctx)
			start := time.Now()
			if err != nil {
				return start, err
			}
			return start, revisionGetter.get(ctx, 0, revision)
		}

		workers = append(workers,
			closedLoop("get", randomPause, getOperation(getter)),
			closedLoop("list", randomPause, timed(lister.list)),
			closedLoop("get at a newer revision", randomPause, getAtRevision),
		)
	}
	return workers
}

// prepareConflicts lets updates and deletes lose a race against a second API server, while Leases are written.
func prepareConflicts(c *cluster) []worker {
	leases := newRenewer(c)
	newRace := func(renewerInBetween *renewer) race {
		servers := c.newKind(configMapType, 2, 1).servers
		return race{loser: servers[0], winner: servers[1], renewer: renewerInBetween}
	}

	workers := []worker{leases.worker()}
	for range kindsPerConflict {
		workers = append(workers,
			closedLoop("update in conflict", randomPause, newRace(nil).update),
			closedLoop("update in conflict after another kind's write", randomPause, newRace(leases).update),
			closedLoop("delete in conflict", randomPause, newRace(nil).delete),
			closedLoop("delete in conflict after another kind's write", randomPause, newRace(leases).delete),
		)
	}
	return workers
}

// In a race, the winner updates an object between the loser's read and its transaction.
type race struct {
	loser  apiServer
	winner apiServer
	// If set, the renewer writes a Lease after the winner.
	renewer *renewer
}

func (r race) update(ctx context.Context) (time.Time, error) {
	return r.lose(ctx, func(beforeAttempt hook) error {
		_, err := r.loser.update(ctx, 0, beforeAttempt)
		return err
	})
}

func (r race) delete(ctx context.Context) (time.Time, error) {
	if err := r.winner.create(ctx, 0); err != nil && !storage.IsExist(err) {
		return time.Now(), err
	}
	return r.lose(ctx, func(beforeAttempt hook) error { return r.loser.delete(ctx, 0, beforeAttempt) })
}

// lose makes the first attempt of a write fail. The latency counts from that attempt's transaction.
func (r race) lose(ctx context.Context, write func(beforeAttempt hook) error) (time.Time, error) {
	var start time.Time
	attempts := 0
	err := write(func() error {
		attempts++
		if attempts > 1 {
			return nil
		}
		err := r.win(ctx)
		start = time.Now()
		return err
	})

	if err == nil && attempts < 2 {
		return start, errors.New("a transaction succeeded although its object had changed")
	}
	return start, err
}

func (r race) win(ctx context.Context) error {
	_, err := r.winner.update(ctx, 0, noHook)
	if err != nil || r.renewer == nil {
		return err
	}
	_, err = r.renewer.renew(ctx)
	return err
}

// prepareKinds lets several API servers read many kinds that do not change, while Leases are written.
func prepareKinds(c *cluster) []worker {
	workers := []worker{newRenewer(c).worker()}
	for range busyKinds {
		for _, server := range c.newKind(configMapType, busyKindServers, 1).servers {
			workers = append(workers, openLoop("get", randomPause, getOperation(server)))
		}
	}
	return workers
}

// preparePods lets each writer update its own pods in turn, as fast as it can.
//
// An update starts from the cached pod. If the watch falls behind by all pods, updates conflict and wait for it, so a
// server cannot gain throughput by delaying events.
func preparePods(c *cluster) []worker {
	server := c.newKind(podType(*podBytes), 1, *writers*podsPerWriter).servers[0]
	noPause := func() time.Duration { return 0 }

	var workers []worker
	for writer := range *writers {
		updates := 0
		workers = append(workers, closedLoop("pod update", noPause, timed(func(ctx context.Context) error {
			updates++
			_, err := server.update(ctx, writer*podsPerWriter+updates%podsPerWriter, noHook)
			return err
		})))
	}
	return workers
}
