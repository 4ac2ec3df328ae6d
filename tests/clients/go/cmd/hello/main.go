// Writes and reads a key with clientv3, as the book shows it.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   os.Args[1:],
		DialTimeout: 5 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx := context.Background()
	if _, err := client.Put(ctx, "greeting", "hello"); err != nil {
		log.Fatal(err)
	}
	response, err := client.Get(ctx, "greeting")
	if err != nil {
		log.Fatal(err)
	}
	for _, kv := range response.Kvs {
		fmt.Printf("%s = %s\n", kv.Key, kv.Value)
	}
}
