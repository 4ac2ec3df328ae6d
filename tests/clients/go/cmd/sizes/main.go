// Puts, lists and watches values with clientv3. tests/interop/tests/suite/real_clients/sizes.rs says how.
//
// usage: sizes URL WRITERS SIZE...
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:2], DialTimeout: time.Minute}))
	writers := must(strconv.Atoi(os.Args[2]))
	watch := client.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-watch

	for _, size := range os.Args[3:] {
		value := strings.Repeat("v", must(strconv.Atoi(size)))
		var puts sync.WaitGroup
		for writer := range writers {
			puts.Go(func() { must(client.Put(ctx, fmt.Sprint("k", writer), value)) })
		}
		puts.Wait()

		var listed, watched []int
		for _, kv := range must(client.Get(ctx, "k", clientv3.WithPrefix())).Kvs {
			listed = append(listed, len(kv.Value))
		}
		for len(watched) < writers {
			response, isOpen := <-watch
			if !isOpen || response.Err() != nil {
				log.Fatal("the watch has ended: ", response.Err())
			}
			for _, event := range response.Events {
				watched = append(watched, len(event.Kv.Value))
			}
		}
		fmt.Println("listed", listed, "watched", watched)
	}
}
