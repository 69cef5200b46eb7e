package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leasePrefix = "lease/"
	renewedTTL  = 12 * time.Second
)

var (
	errNotRenewed = errors.New("the client could not renew the lease")
	errExpired    = errors.New("the key of the lease was deleted")
)

// A leaseTable grants leases with one key each, and records when the keys disappear.
type leaseTable struct {
	admin  *clientv3.Client
	leases []*lease
}

type lease struct {
	from source
	key  string
	// The earliest time at which the lease may end.
	due   time.Time
	ended sync.Once
}

func (t *leaseTable) grant(from source, ttl time.Duration) clientv3.LeaseID {
	l := &lease{from: from, key: fmt.Sprint(leasePrefix, len(t.leases)), due: time.Now().Add(ttl)}
	id := must(t.admin.Grant(context.Background(), int64(ttl.Seconds()))).ID
	must(t.admin.Put(context.Background(), l.key, "", clientv3.WithLease(id)))
	t.leases = append(t.leases, l)
	events.add(from, ttl.Milliseconds(), nil)
	return id
}

// abandon grants a lease that nobody renews.
func (t *leaseTable) abandon() {
	t.grant(source{Client: "cluster", Kind: "abandoned-lease"}, *abandonedTTL)
}

// observe polls one member for ended leases and new terms. All keys exist at firstRevision.
func (t *leaseTable) observe(member *clientv3.Client, firstRevision int64, firstTerm uint64) {
	term := firstTerm
	for range time.Tick(time.Second) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		response, err := member.Get(ctx, leasePrefix, clientv3.WithPrefix(), clientv3.WithSerializable())
		cancel()
		if err != nil || response.Header.Revision < firstRevision {
			continue
		}
		if response.Header.RaftTerm > term {
			term = response.Header.RaftTerm
			events.add(source{Client: "cluster", Kind: "term"}, int64(term-firstTerm), nil)
		}
		exists := map[string]bool{}
		for _, kv := range response.Kvs {
			exists[string(kv.Key)] = true
		}
		for _, l := range t.leases {
			if !exists[l.key] {
				l.ended.Do(func() { events.add(l.from, max(0, time.Until(l.due).Milliseconds()), errExpired) })
			}
		}
	}
}
