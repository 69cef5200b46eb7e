// Registry registers the address in its argument below services/web/, and prints all addresses whenever they change.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"balsa/examples/common"
)

const prefix = "services/web/"

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: registry ADDRESS")
	}
	client := common.Connect()
	go common.Repeat(func() error { return register(client, os.Args[1]) })
	common.Repeat(func() error { return discover(client) })
}

// register keeps the address registered until its lease is lost.
func register(client *clientv3.Client, address string) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	defer session.Close()

	_, err = client.Put(session.Ctx(), prefix+address, address, clientv3.WithLease(session.Lease()))
	if err != nil {
		return err
	}
	<-session.Done()
	return errors.New("the lease is lost")
}

// discover prints the addresses, and waits for their next change.
func discover(client *clientv3.Client) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()

	instances, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	var addresses []string
	for _, kv := range instances.Kvs {
		addresses = append(addresses, string(kv.Value))
	}
	fmt.Println("instances:", strings.Join(addresses, " "))

	change := <-client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(instances.Header.Revision+1))
	return change.Err()
}
