package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/registry/generic/registry"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/storagebackend"
)

const (
	setupTimeout = time.Minute
	creators     = 16
	// The default of 102,400 events would keep 3 GB of pods in memory.
	cachedEventsMax = 10_000
)

// A cluster opens the storage of kinds in one etcd cluster.
type cluster struct {
	config *storagebackend.Config
	kinds  []*kind
}

func newCluster() *cluster {
	scheme := runtime.NewScheme()
	check(corev1.AddToScheme(scheme))
	check(coordinationv1.AddToScheme(scheme))
	versions := schema.GroupVersions{corev1.SchemeGroupVersion, coordinationv1.SchemeGroupVersion}
	encoding := protobuf.NewSerializer(scheme, scheme)
	codec := serializer.NewCodecFactory(scheme).CodecForVersions(encoding, encoding, versions, versions)

	config := storagebackend.NewDefaultConfig("/benchmark/"+rand.Text()[:8], codec)
	config.Transport.ServerList = strings.Split(*endpoints, ",")
	config.Transport.TrustedCAFile = *caFile
	config.Transport.CertFile = *certFile
	config.Transport.KeyFile = *keyFile
	config.CompactionInterval = *compactionInterval
	config.WatchCacheMaxEvents = cachedEventsMax
	return &cluster{config: config}
}

// newKind opens a new kind in the given number of API servers, and creates its objects.
func (c *cluster) newKind(objectType objectType, servers, objects int) *kind {
	ctx, cancel := context.WithTimeout(context.Background(), setupTimeout)
	defer cancel()

	k := &kind{objectType: objectType, resource: fmt.Sprintf("%s-%d", objectType.plural, len(c.kinds))}
	c.kinds = append(c.kinds, k)
	for range servers {
		store := c.openStore(ctx, k)
		k.servers = append(k.servers, apiServer{kind: k, store: store})
		k.watches = append(k.watches, startWatch(store, k.prefix(), must(store.GetCurrentResourceVersion(ctx))))
	}

	var group sync.WaitGroup
	for first := range creators {
		group.Go(func() {
			for number := first; number < objects; number += creators {
				check(k.servers[0].create(ctx, number))
			}
		})
	}
	group.Wait()
	return k
}

// openStore returns what one API server has for a kind: a watch cache, and a client with a connection to each member.
func (c *cluster) openStore(ctx context.Context, k *kind) storage.Interface {
	store, _, err := registry.StorageWithCacher()(
		c.config.ForResource(schema.GroupResource{Resource: k.resource}),
		k.prefix(),
		func(object runtime.Object) (string, error) { return storage.NamespaceKeyFunc(k.prefix()+"/", object) },
		registry.NamespaceReverseKeyFunc(k.prefix()),
		k.newObject,
		k.newList,
		storage.DefaultNamespaceScopedAttr,
		nil,
		nil,
	)
	if err != nil {
		check(fmt.Errorf("cannot connect to %s: %w; check -endpoints and the certificates", *endpoints, err))
	}

	// Reads bypass the cache until the library has checked the version of etcd.
	isReady := func(context.Context) (bool, error) {
		return store.ReadinessCheck() == nil && delegator.ConsistentReadSupported(), nil
	}
	if wait.PollUntilContextCancel(ctx, time.Millisecond, true, isReady) != nil {
		check(errors.New("the watch cache does not serve reads; use a healthy cluster of etcd 3.5.13 or later"))
	}
	return store
}

// verifyWatches compares the events of all watch caches with the writes. It returns the number of events.
func (c *cluster) verifyWatches() (int, error) {
	events := 0
	for _, k := range c.kinds {
		for _, watch := range k.watches {
			count, err := watch.verify(&k.writes)
			if err != nil {
				return events, fmt.Errorf("watch of %s: %w", k.resource, err)
			}
			events += count
		}
	}
	return events, nil
}
