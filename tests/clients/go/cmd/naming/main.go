// Command naming uses etcd's naming/endpoints beside another client. It prints the endpoints of the service "search",
// registers one of its own, prints the changes until an endpoint is deleted, and then deletes its own.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
)

const ownKey = "search/go"

func main() {
	endpoint := flag.String("endpoint", "localhost:2379", "the member to connect to")
	flag.Parse()
	if err := run(*endpoint); err != nil {
		fmt.Fprintln(os.Stderr, "naming:", err)
		os.Exit(1)
	}
}

func run(endpoint string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return fmt.Errorf("new client: %w", err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	manager, err := endpoints.NewManager(client, "search")
	if err != nil {
		return fmt.Errorf("new manager: %w", err)
	}
	changes, err := manager.NewWatchChannel(ctx)
	if err != nil {
		return fmt.Errorf("watch: %w", err)
	}
	own := endpoints.Endpoint{Addr: "10.0.0.2:80", Metadata: map[string]any{"zone": "<b>"}}
	if err := manager.AddEndpoint(ctx, ownKey, own); err != nil {
		return fmt.Errorf("add: %w", err)
	}
	for updates := range changes {
		for _, update := range updates {
			if update.Op == endpoints.Delete {
				fmt.Println("delete", update.Key)
				return manager.DeleteEndpoint(ctx, ownKey)
			}
			fmt.Println("add", update.Key, update.Endpoint.Addr, update.Endpoint.Metadata)
		}
	}
	return errors.New("the watch ended before an endpoint was deleted")
}
