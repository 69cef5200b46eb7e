// Config prints the configuration below config/ whenever it changes.
package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"balsa/examples/common"
)

func main() {
	client := common.Connect()
	common.Repeat(func() error { return follow(client) })
}

// follow reads all keys, and applies their changes until the watch fails, as it does after a compaction.
func follow(client *clientv3.Client) error {
	// A member without a leader ends the watch, instead of leaving it silent.
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()

	present, err := client.Get(ctx, "config/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	config := map[string]string{}
	for _, kv := range present.Kvs {
		config[string(kv.Key)] = string(kv.Value)
	}
	show(config)

	// The watch begins right after the revision of the read, so it misses no change.
	next := clientv3.WithRev(present.Header.Revision + 1)
	for response := range client.Watch(ctx, "config/", clientv3.WithPrefix(), next) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(config, string(event.Kv.Key))
			} else {
				config[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
		if len(response.Events) > 0 {
			show(config)
		}
	}
	return errors.New("the watch has ended")
}

func show(config map[string]string) {
	line := "configuration:"
	for _, key := range slices.Sorted(maps.Keys(config)) {
		line += " " + key + "=" + config[key]
	}
	fmt.Println(line)
}
