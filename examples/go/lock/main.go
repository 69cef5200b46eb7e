// Lock increments the key counter under a lock, again and again.
package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"balsa/examples/common"
)

func main() {
	client := common.Connect()
	common.Repeat(func() error { return increment(client) })
}

func increment(client *clientv3.Client) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	// This revokes the lease, which releases the lock.
	defer session.Close()

	lock := concurrency.NewMutex(session, "locks/counter")
	// The context of the session ends the wait if the lease is lost.
	if err := lock.Lock(session.Ctx()); err != nil {
		return err
	}
	fmt.Println("locked with fencing token", lock.Header().Revision)

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	old, err := client.Get(ctx, "counter")
	if err != nil {
		return err
	}
	count := 0
	if len(old.Kvs) > 0 {
		if count, err = strconv.Atoi(string(old.Kvs[0].Value)); err != nil {
			return err
		}
	}
	// This stands for work, during which the lock may be lost.
	time.Sleep(time.Second)
	count++

	put := clientv3.OpPut("counter", strconv.Itoa(count))
	fenced, err := client.Txn(ctx).If(lock.IsOwner()).Then(put).Commit()
	if err != nil {
		return err
	}
	if fenced.Succeeded {
		fmt.Println("wrote", count)
	} else {
		fmt.Println("lost the lock, and wrote nothing")
	}
	return nil
}
