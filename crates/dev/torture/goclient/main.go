// Goclient runs the clients of one cell of `torture sweep`, and records what they observe (docs/testing.md).
//
// It prints the index of the leader once all streams are open. Times count from that moment.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	setupTimeout = time.Minute
	// One client writes busyKey each second. quietKey does not change until the fault has ended.
	busyKey  = "key/all"
	quietKey = "quiet"
)

// The roles index the endpoints after these are rotated to begin with the leader.
var roles = []string{"leader", "follower", "third"}

var (
	endpointList = flag.String("endpoints", "", "host:port of the three members, separated by commas")
	eventsPath   = flag.String("events", "events.jsonl", "file for the events")
	duration     = flag.Duration("duration", 0, "time in which requests start")
	faultEnd     = flag.Duration("fault-end", 0, "time at which the fault ends")
	timeout      = flag.Duration("timeout", 0, "timeout of a request")
	abandonedTTL = flag.Duration("abandoned-ttl", 0, "TTL of the lease that nobody renews")
	isIdle       = flag.Bool("idle", false, "send no writes and reads until the fault ends")
	firstLeads   = flag.Bool("first-leads", false, "move leadership to the first member")
	sickRole     = flag.Int("sick", 0, "role to which the balanced address leads at first")
	stoppedRole  = flag.Int("stopped", -1, "role that stops for good, and so gets no clients of its own")
	largeBytes   = flag.Int("large-bytes", 0, "size of three large writes")
	learnerURL   = flag.String("learner", "", "peer URL of a learner to add during the fault")
	loadRate     = flag.Int("load-rate", 1, "writes per second of the steady load")
	leaseCount   = flag.Int("leases", 0, "number of leases that the load renews")
	caFile       = flag.String("ca", "", "certificate of the CA, if the cluster has TLS")
	certFile     = flag.String("cert", "", "certificate of the clients")
	keyFile      = flag.String("key", "", "key of the clients")
)

// A client is one way to reach the cluster.
type client interface {
	put(ctx context.Context, key, value string) error
	get(ctx context.Context, key string) error
	// openStreams starts watches and renewals. It returns once they are established.
	openStreams(leases *leaseTable)
}

func main() {
	flag.Parse()
	watchdog := time.AfterFunc(setupTimeout, func() { log.Fatal("the cluster did not become ready") })
	endpoints := strings.Split(*endpointList, ",")
	leader := awaitLeader(endpoints)
	endpoints = slices.Concat(endpoints[leader:], endpoints[:leader])
	admin := connect(endpoints[0])
	leases := &leaseTable{admin: admin}
	clients := newClients(endpoints)
	background := newLoad(endpoints)
	background.keepLeases()
	for _, c := range clients {
		c.openStreams(leases)
	}
	compact(admin)
	leases.abandon()
	status := must(admin.Status(context.Background(), endpoints[0]))
	if status.Leader != status.Header.MemberId {
		log.Fatal("the leader changed before the fault")
	}
	watchdog.Stop()

	events.begin()
	fmt.Println(leader)
	go recordMachineStalls()
	for _, endpoint := range endpoints {
		go leases.observe(connect(endpoint), status.Header.Revision, status.RaftTerm)
	}
	if *learnerURL != "" {
		go addLearner(admin)
	}
	sendRequests(clients, background)
	check(events.write(*eventsPath))
}

func newClients(endpoints []string) map[string]client {
	clients := map[string]client{
		"all":      newOfficial("all", endpoints...),
		"balanced": newOfficial("balanced", startBalancer(endpoints, *sickRole)),
	}
	for at, role := range roles {
		if at == *stoppedRole {
			continue
		}
		clients["one-"+role] = newOfficial("one-"+role, endpoints[at])
		if role != "third" {
			clients["plain-"+role] = newPlain("plain-"+role, endpoints[at])
		}
	}
	return clients
}

// awaitLeader returns the index of the leader once all members serve.
func awaitLeader(endpoints []string) int {
	ctx := context.Background()
	var members []*clientv3.Client
	var ids []uint64
	for _, endpoint := range endpoints {
		for !isReady(endpoint) {
			time.Sleep(200 * time.Millisecond)
		}
		member := connect(endpoint)
		defer member.Close()
		members = append(members, member)
		ids = append(ids, must(member.Get(ctx, quietKey)).Header.MemberId)
	}
	for ; ; time.Sleep(200 * time.Millisecond) {
		leader := slices.Index(ids, must(members[0].Status(ctx, endpoints[0])).Leader)
		if leader > 0 && *firstLeads {
			must(members[leader].MoveLeader(ctx, ids[0]))
		} else if leader >= 0 {
			return leader
		}
	}
}

// compact removes the revisions at which the quiet watches began, but not the last event of the busy ones.
func compact(admin *clientv3.Client) {
	var revision int64
	for _, key := range []string{"filler", "filler", busyKey} {
		revision = must(admin.Put(context.Background(), key, "")).Header.Revision
	}
	must(admin.Compact(context.Background(), revision))
}

// addLearner changes the members as soon as the leader permits it. The learner never starts.
func addLearner(admin *clientv3.Client) {
	for time.Sleep(5 * time.Second); ; time.Sleep(time.Second) {
		err := request("cluster", "learner", func(ctx context.Context) error {
			_, err := admin.MemberAddAsLearner(ctx, []string{*learnerURL})
			return err
		})
		if err == nil {
			return
		}
	}
}

// sendRequests starts requests at fixed times, so that both servers get the same ones, and waits for their ends.
func sendRequests(clients map[string]client, background *load) {
	var pending sync.WaitGroup
	repeat := func(name, kind string, from, to, period time.Duration, send func(context.Context) error) {
		for at := from; at < to; at += period {
			pending.Go(func() {
				time.Sleep(at - events.now())
				request(name, kind, send)
			})
		}
	}
	put := func(c client, key, value string) func(context.Context) error {
		return func(ctx context.Context) error { return c.put(ctx, key, value) }
	}
	// Faults begin at whole seconds. The offsets keep requests from racing with them.
	const writeOffset, readOffset = 150 * time.Millisecond, 650 * time.Millisecond
	var start time.Duration
	if *isIdle {
		start = *faultEnd
	}
	background.write(start, &pending)
	for name, c := range clients {
		key := "key/" + name
		get := func(ctx context.Context) error { return c.get(ctx, key) }
		repeat(name, "write", start+writeOffset, *duration, time.Second, put(c, key, "value"))
		repeat(name, "read", start+readOffset, *duration, time.Second, get)
	}
	name := "one-leader"
	if clients[name] == nil {
		name = "one-follower"
	}
	repeat(name, "quiet-write", *faultEnd+writeOffset, *duration, 2*time.Second, put(clients[name], quietKey, ""))
	if *largeBytes > 0 && !*isIdle {
		large := put(clients[name], "large", strings.Repeat("x", *largeBytes))
		repeat(name, "large-write", 4*time.Second, *faultEnd, *faultEnd/3, large)
	}
	pending.Wait()
}

func request(name, kind string, send func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), *timeout)
	defer cancel()
	start := events.now()
	err := send(ctx)
	events.add(source{Client: name, Kind: kind}, (events.now() - start).Milliseconds(), err)
	return err
}

// check ends the program after an error of the setup. The sweep then reports that the cell could not run.
func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
