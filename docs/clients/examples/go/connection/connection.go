// Package connection connects to Thetis with TLS and SCRAM.
package connection

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// Open returns a client that has logged in. The address and the login come from environment variables.
func Open(options ...kgo.Opt) (*kgo.Client, error) {
	for _, name := range []string{"KAFKA_BROKERS", "KAFKA_USER", "KAFKA_PASSWORD", "KAFKA_CA_FILE"} {
		if os.Getenv(name) == "" {
			return nil, fmt.Errorf("set the environment variable %s", name)
		}
	}
	pem, err := os.ReadFile(os.Getenv("KAFKA_CA_FILE"))
	if err != nil {
		return nil, err
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s contains no certificate", os.Getenv("KAFKA_CA_FILE"))
	}
	login := scram.Auth{User: os.Getenv("KAFKA_USER"), Pass: os.Getenv("KAFKA_PASSWORD")}
	client, err := kgo.NewClient(append(options,
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BROKERS"), ",")...),
		kgo.DialTLSConfig(&tls.Config{RootCAs: authorities}),
		kgo.SASL(login.AsSha512Mechanism()),
	)...)
	if err != nil {
		return nil, err
	}

	// The client connects lazily. A ping reports a wrong address, certificate or password now.
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := client.Ping(ctx); err != nil {
		client.Close()
		return nil, fmt.Errorf("could not connect: %w", err)
	}
	return client, nil
}
