// Reads a topic with kafka-go, and prints the partition and offset of each record.
//
//	offsets BOOTSTRAP TOPIC LAST...
//
// Each partition is read up to its LAST offset; -1 says that it has no records.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/segmentio/kafka-go"
)

func main() {
	for partition, word := range os.Args[3:] {
		last, err := strconv.ParseInt(word, 10, 64)
		if err != nil {
			log.Fatal(err)
		}
		config := kafka.ReaderConfig{Brokers: []string{os.Args[1]}, Topic: os.Args[2], Partition: partition}
		reader := kafka.NewReader(config)
		for offset := int64(-1); offset < last; {
			message, err := reader.ReadMessage(context.Background())
			if err != nil {
				log.Fatal(err)
			}
			offset = message.Offset
			fmt.Println(partition, offset)
		}
	}
}
