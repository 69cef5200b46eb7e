// Package common has what the examples share.
package common

import (
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Connect returns a client with the settings in etcdctl's variables, or ends the program.
func Connect() *clientv3.Client {
	endpoints := os.Getenv("ETCDCTL_ENDPOINTS")
	if endpoints == "" {
		log.Fatal("set ETCDCTL_ENDPOINTS, for example to 127.0.0.1:2379")
	}
	config := clientv3.Config{
		Endpoints: strings.Split(endpoints, ","),
		// Without pings, the client would not notice a host that has vanished.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
	}

	files := transport.TLSInfo{
		TrustedCAFile: os.Getenv("ETCDCTL_CACERT"),
		CertFile:      os.Getenv("ETCDCTL_CERT"),
		KeyFile:       os.Getenv("ETCDCTL_KEY"),
	}
	if files.TrustedCAFile != "" || files.CertFile != "" {
		var err error
		if config.TLS, err = files.ClientConfig(); err != nil {
			log.Fatal(err)
		}
	}

	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// Repeat calls step forever, and pauses after each error.
func Repeat(step func() error) {
	for {
		if err := step(); err != nil {
			log.Print("trying again: ", err)
			time.Sleep(time.Second)
		}
	}
}
