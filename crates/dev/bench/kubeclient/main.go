// Kubeclient loads an etcd cluster through the storage code of Kubernetes' API server: its etcd3 store, watch
// cache and compactor, with the default feature gates. It is the client of the scenarios kube138-* of
// `cargo xtask bench`, and also runs against any other test cluster:
//
//	go run . -endpoints=http://127.0.0.1:2379 -load=pods -duration=10m -compaction-interval=10s
//
// It leaves its keys below /benchmark/, and its compactor discards the history of all keys.
//
// It prints two lines of JSON: one when the warm-up has ended, and the report. A failed call is counted, and the
// load continues. The exit status is 1 unless each watch cache has delivered each acknowledged write, in order.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"os"
	"time"
)

var (
	endpoints          = flag.String("endpoints", "", "URLs of the members, separated by commas")
	caFile             = flag.String("cacert", "", "certificate of the CA, if the cluster has TLS")
	certFile           = flag.String("cert", "", "certificate of the client")
	keyFile            = flag.String("key", "", "key of the client")
	loadName           = flag.String("load", "", "reads, conflicts, kinds or pods")
	duration           = flag.Duration("duration", 10*time.Second, "duration of the measured load")
	warmUp             = flag.Duration("warm-up", time.Second, "duration of the load before it is measured")
	compactionInterval = flag.Duration("compaction-interval", 5*time.Minute, "interval of compactions; 0 is never")
	writers            = flag.Int("writers", 32, "number of concurrent writers of pods")
	podBytes           = flag.Int("pod-bytes", 30_000, "size of a pod")
)

// Each function stores the objects of a load, and returns its workers.
var loads = map[string]func(*cluster) []worker{
	"reads":     prepareReads,
	"conflicts": prepareConflicts,
	"kinds":     prepareKinds,
	"pods":      preparePods,
}

func main() {
	flag.Parse()
	prepare := loads[*loadName]
	if *endpoints == "" || prepare == nil || flag.NArg() > 0 {
		log.Fatal("give -endpoints, and a -load of reads, conflicts, kinds or pods; -help lists all flags")
	}
	if *duration <= 0 || *writers < 1 || *podBytes < 1 || *podBytes > payloadBytesMax {
		log.Fatalf("give a positive -duration and -writers, and -pod-bytes from 1 to %d", payloadBytesMax)
	}

	cluster := newCluster()
	workers := prepare(cluster)
	run(workers, *warmUp)

	printLine(map[string]bool{"measuring": true})
	report := run(workers, *duration)
	events, err := cluster.verifyWatches()
	report.VerifiedEvents = events
	if err != nil {
		report.WatchError = err.Error()
	}
	printLine(report)
	check(err)
}

func printLine(value any) {
	check(json.NewEncoder(os.Stdout).Encode(value))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
