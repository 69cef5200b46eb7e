// Election campaigns in the election elections/scheduler under the name in its argument, and prints each leader.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"balsa/examples/common"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: election NAME")
	}
	client := common.Connect()
	common.Repeat(func() error { return lead(client, os.Args[1]) })
}

func lead(client *clientv3.Client, name string) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	// This revokes the lease, so that the next candidate leads.
	defer session.Close()
	// This context ends when the lease is lost.
	ctx := session.Ctx()

	election := concurrency.NewElection(session, "elections/scheduler")
	go observe(ctx, election)
	if err := election.Campaign(ctx, name); err != nil {
		return err
	}
	// Campaign also succeeds if the key of this candidate has expired during the wait. Proclaim does not.
	if err := election.Proclaim(ctx, name); err != nil {
		return err
	}

	fmt.Println("started to lead")
	// Do the leader's work with ctx, and fence its writes with election.Key() and election.Rev().
	<-ctx.Done()
	fmt.Println("stopped leading")
	return errors.New("the lease is lost")
}

func observe(ctx context.Context, election *concurrency.Election) {
	for ctx.Err() == nil {
		// The channel is closed after an error, such as a compaction.
		for leader := range election.Observe(clientv3.WithRequireLeader(ctx)) {
			fmt.Println("the leader is", string(leader.Kvs[0].Value))
		}
		time.Sleep(time.Second)
	}
}
