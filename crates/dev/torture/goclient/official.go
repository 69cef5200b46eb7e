package main

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// official is etcd's Go client with its default retries.
type official struct {
	name string
	etcd *clientv3.Client
}

// withoutJitter keeps gRPC's pauses between connection attempts, but makes them equal for both servers.
func withoutJitter() grpc.DialOption {
	pauses := backoff.DefaultConfig
	pauses.Jitter = 0
	return grpc.WithConnectParams(grpc.ConnectParams{Backoff: pauses, MinConnectTimeout: 20 * time.Second})
}

func connect(endpoints ...string) *clientv3.Client {
	options := []grpc.DialOption{withoutJitter()}
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: tlsConfig(), DialOptions: options, Logger: zap.NewNop()}))
}

// newOfficial returns a client once it is connected to all its endpoints.
func newOfficial(name string, endpoints ...string) *official {
	etcd := connect(endpoints...)
	for seen := map[uint64]bool{}; len(seen) < len(endpoints); {
		seen[must(etcd.Get(context.Background(), quietKey)).Header.MemberId] = true
	}
	return &official{name, etcd}
}

func (c *official) put(ctx context.Context, key, value string) error {
	_, err := c.etcd.Put(ctx, key, value)
	return err
}

func (c *official) get(ctx context.Context, key string) error {
	_, err := c.etcd.Get(ctx, key)
	return err
}

// openStreams opens each kind of stream once per endpoint. The client takes its endpoints in turn, so each member
// gets one, and chance does not decide whether a stream meets the fault.
func (c *official) openStreams(leases *leaseTable) {
	ctx := context.Background()
	for stream := range c.etcd.Endpoints() {
		watcher := clientv3.NewWatcher(c.etcd)
		watch(ctx, watcher, busyKey, source{c.name, "busy-watch", stream})
		watch(ctx, watcher, quietKey, source{c.name, "quiet-watch", stream})
	}
	for stream := range c.etcd.Endpoints() {
		watcher := clientv3.NewWatcher(c.etcd)
		watch(clientv3.WithRequireLeader(ctx), watcher, busyKey, source{c.name, "leader-watch", stream})
	}
	for stream := range c.etcd.Endpoints() {
		from := source{c.name, "renewed-lease", stream}
		renewals := must(clientv3.NewLease(c.etcd).KeepAlive(ctx, leases.grant(from, renewedTTL)))
		<-renewals
		go func() {
			for range renewals {
			}
			events.add(from, 0, errNotRenewed)
		}()
	}
}

// watch creates a watch and follows it in the background. It opens the watch again only after "no leader".
func watch(ctx context.Context, watcher clientv3.Watcher, key string, from source) {
	responses := watcher.Watch(ctx, key, clientv3.WithCreatedNotify())
	created := <-responses
	check(created.Err())
	events.add(from, 0, nil)
	go func() {
		next, reopened := created.Header.Revision+1, false
		for {
			err := follow(responses, from, &next)
			if from.Kind == "leader-watch" && errors.Is(err, rpctypes.ErrCompacted) && reopened {
				next, reopened = 0, false
				responses = watcher.Watch(ctx, key)
				continue
			}
			events.add(from, 0, err)
			if from.Kind != "leader-watch" || !errors.Is(err, rpctypes.ErrNoLeader) {
				return
			}
			time.Sleep(time.Second)
			responses, reopened = watcher.Watch(ctx, key, clientv3.WithRev(next)), true
		}
	}()
}

// follow records the events of a watch, and returns why it ended.
func follow(responses clientv3.WatchChan, from source, next *int64) error {
	for response := range responses {
		if err := response.Err(); err != nil {
			return err
		}
		if len(response.Events) > 0 {
			*next = response.Events[len(response.Events)-1].Kv.ModRevision + 1
			events.add(from, 0, nil)
		}
	}
	return errors.New("the watch channel was closed")
}
