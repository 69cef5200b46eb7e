package main

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// plain uses the bare gRPC stubs, like most clients in other languages. It repeats no request and resumes no watch.
type plain struct {
	name string
	conn *grpc.ClientConn
}

func newPlain(name, endpoint string) *plain {
	security := insecure.NewCredentials()
	if tlsConfig() != nil {
		security = credentials.NewTLS(tlsConfig())
	}
	transport := grpc.WithTransportCredentials(security)
	return &plain{name, must(grpc.NewClient(endpoint, transport, grpc.WithDisableRetry(), withoutJitter()))}
}

// Without a buffer, gRPC cannot even repeat a request whose stream the server has refused.
var noReplay = grpc.MaxRetryRPCBufferSize(0)

func (c *plain) put(ctx context.Context, key, value string) error {
	_, err := pb.NewKVClient(c.conn).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)}, noReplay)
	return err
}

func (c *plain) get(ctx context.Context, key string) error {
	_, err := pb.NewKVClient(c.conn).Range(ctx, &pb.RangeRequest{Key: []byte(key)}, noReplay)
	return err
}

func (c *plain) openStreams(leases *leaseTable) {
	c.watch(busyKey, source{Client: c.name, Kind: "busy-watch"})
	c.watch(quietKey, source{Client: c.name, Kind: "quiet-watch"})
	from := source{Client: c.name, Kind: "renewed-lease"}
	id := int64(leases.grant(from, renewedTTL))
	expiry := time.AfterFunc(renewedTTL, func() { events.add(from, 0, errNotRenewed) })
	go func() {
		for range time.Tick(renewedTTL / 4) {
			if c.renew(id) {
				expiry.Reset(renewedTTL)
			}
		}
	}()
}

func (c *plain) watch(key string, from source) {
	stream := must(pb.NewWatchClient(c.conn).Watch(context.Background()))
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}
	check(stream.Send(&pb.WatchRequest{RequestUnion: create}))
	must(stream.Recv())
	events.add(from, 0, nil)
	go func() {
		for {
			response, err := stream.Recv()
			if err == nil && response.Canceled {
				err = fmt.Errorf("canceled: %s", response.CancelReason)
			}
			if err != nil {
				events.add(from, 0, err)
				return
			}
			if len(response.Events) > 0 {
				events.add(from, 0, nil)
			}
		}
	}()
}

// renew sends one renewal on a stream of its own, and returns whether it was confirmed.
func (c *plain) renew(id int64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	stream, err := pb.NewLeaseClient(c.conn).LeaseKeepAlive(ctx, noReplay)
	if err != nil || stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) != nil {
		return false
	}
	response, err := stream.Recv()
	return err == nil && response.TTL > 0
}
