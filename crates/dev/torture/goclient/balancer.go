package main

import (
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	probePeriod      = 3 * time.Second
	probeFailuresMax = 2
)

var prober = sync.OnceValue(func() *http.Client {
	return &http.Client{Timeout: probePeriod, Transport: &http.Transport{TLSClientConfig: tlsConfig()}}
})

func isReady(endpoint string) bool {
	scheme := "http://"
	if tlsConfig() != nil {
		scheme = "https://"
	}
	response, err := prober().Get(scheme + endpoint + "/readyz")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return err == nil && response.StatusCode == http.StatusOK
}

// startBalancer returns an address that acts like a Service of Kubernetes: new connections go to the ready members
// in turn, beginning with next, and established connections stay where they are.
func startBalancer(endpoints []string, next int) string {
	failures := make([]atomic.Int32, len(endpoints))
	for at, endpoint := range endpoints {
		go func() {
			for range time.Tick(probePeriod) {
				if isReady(endpoint) {
					failures[at].Store(0)
				} else {
					failures[at].Add(1)
				}
			}
		}()
	}
	route := func(conn net.Conn) {
		for range endpoints {
			at := next % len(endpoints)
			next++
			if failures[at].Load() < probeFailuresMax {
				go forward(conn, endpoints[at])
				return
			}
		}
		conn.Close()
	}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for {
			route(must(listener.Accept()))
		}
	}()
	return listener.Addr().String()
}

// forward copies bytes in both directions until either side closes its connection.
func forward(conn net.Conn, endpoint string) {
	defer conn.Close()
	member, err := net.Dial("tcp", endpoint)
	if err != nil {
		return
	}
	go func() {
		defer member.Close()
		io.Copy(member, conn)
	}()
	io.Copy(conn, member)
}
