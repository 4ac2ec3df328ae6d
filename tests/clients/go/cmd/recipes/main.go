// Command recipes runs the recipes of etcd's Go client as the partner of a test. Its argument is an endpoint. It reads
// one call from each line of standard input, and then prints the store's revision and the call's result.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

const sessionTTLSeconds = 600

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: recipes ENDPOINT")
	}
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(endpoint string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return fmt.Errorf("new client: %w", err)
	}
	defer client.Close()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionTTLSeconds))
	if err != nil {
		return fmt.Errorf("new session: %w", err)
	}
	defer session.Close()
	call := newCaller(session)
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		name, value, _ := strings.Cut(lines.Text(), " ")
		result, err := call(name, value)
		if err != nil {
			result = err.Error()
		}
		now, err := client.Get(context.Background(), "any")
		if err != nil {
			return fmt.Errorf("read the revision: %w", err)
		}
		fmt.Println(now.Header.Revision, result)
	}
	return lines.Err()
}

// newCaller returns a function that makes the call with a given name and returns its result.
func newCaller(session *concurrency.Session) func(name, value string) (string, error) {
	lock := recipe.NewRWMutex(session, "lock")
	barrier := recipe.NewBarrier(session.Client(), "barrier")
	double := recipe.NewDoubleBarrier(session, "double", 2)
	queue := recipe.NewQueue(session.Client(), "queue")
	priorities := recipe.NewPriorityQueue(session.Client(), "priorities")
	plain := map[string]func() error{
		"read": lock.RLock, "write": lock.Lock, "unlock": lock.Unlock,
		"hold": barrier.Hold, "release": barrier.Release, "wait": barrier.Wait,
		"enter": double.Enter, "leave": double.Leave,
	}
	return func(name, value string) (string, error) {
		switch name {
		case "push":
			return "ok", queue.Enqueue(value)
		case "pop":
			return queue.Dequeue()
		case "push-priority":
			number, text, _ := strings.Cut(value, " ")
			priority, err := strconv.ParseUint(number, 10, 16)
			if err != nil {
				return "", err
			}
			return "ok", priorities.Enqueue(text, uint16(priority))
		case "pop-priority":
			return priorities.Dequeue()
		}
		if call, isKnown := plain[name]; isKnown {
			return "ok", call()
		}
		return "", fmt.Errorf("unknown call %q", name)
	}
}
