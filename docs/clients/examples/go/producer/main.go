// Writes three records to the topic "orders".
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"example.com/orders/connection"
	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	// By default, the producer is idempotent and waits for all in-sync replicas.
	client, err := connection.Open(kgo.RecordDeliveryTimeout(30 * time.Second))
	if err != nil {
		return err
	}
	defer client.Close()

	var records []*kgo.Record
	for number := 1; number <= 3; number++ {
		key, value := fmt.Appendf(nil, "customer-%d", number), fmt.Appendf(nil, "order %d", number)
		records = append(records, &kgo.Record{Topic: "orders", Key: key, Value: value})
	}
	if err := client.ProduceSync(context.Background(), records...).FirstErr(); err != nil {
		return fmt.Errorf("could not write: %w", err)
	}
	fmt.Printf("wrote %d records\n", len(records))
	return nil
}
