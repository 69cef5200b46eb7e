package main

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"sync"
)

// tlsConfig returns the settings of all clients, or nil if the cluster has no TLS.
var tlsConfig = sync.OnceValue(func() *tls.Config {
	if *caFile == "" {
		return nil
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(must(os.ReadFile(*caFile))) {
		log.Fatalf("%s has no certificate", *caFile)
	}
	identity := must(tls.LoadX509KeyPair(*certFile, *keyFile))
	return &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{identity}}
})
