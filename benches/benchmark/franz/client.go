package main

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

func connect(options ...kgo.Opt) *kgo.Client {
	if *caFile != "" {
		roots := x509.NewCertPool()
		pem, err := os.ReadFile(*caFile)
		check(err, "read -ca")
		if !roots.AppendCertsFromPEM(pem) {
			log.Fatalf("%s contains no PEM certificate", *caFile)
		}
		options = append(options, kgo.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(*brokers, ",")...))...)
	check(err, "create a client")
	return client
}
