// Command exclusion checks that the recipes of etcd's Go client and the server's Lock and Election services exclude each
// other: both must use the same keys. It prints each step and exits with 1 at the first that fails.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

func main() {
	endpoints := flag.String("endpoints", "localhost:2379", "comma-separated endpoints")
	flag.Parse()
	if err := run(strings.Split(*endpoints, ",")); err != nil {
		fmt.Fprintln(os.Stderr, "exclusion:", err)
		os.Exit(1)
	}
	fmt.Println("exclusion: all steps passed")
}

func run(endpoints []string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second})
	if err != nil {
		return fmt.Errorf("new client: %w", err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	session, err := concurrency.NewSession(client)
	if err != nil {
		return fmt.Errorf("new session: %w", err)
	}
	defer session.Close()
	lease, err := client.Grant(ctx, 60)
	if err != nil {
		return fmt.Errorf("grant: %w", err)
	}
	if err := locks(ctx, client, session, int64(lease.ID)); err != nil {
		return fmt.Errorf("lock: %w", err)
	}
	if err := elections(ctx, client, session, int64(lease.ID)); err != nil {
		return fmt.Errorf("election: %w", err)
	}
	return nil
}

func locks(ctx context.Context, client *clientv3.Client, session *concurrency.Session, lease int64) error {
	service := v3lockpb.NewLockClient(client.ActiveConnection())
	mutex := concurrency.NewMutex(session, "lock")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	locked := make(chan *v3lockpb.LockResponse, 1)
	failed := make(chan error, 1)
	go func() {
		response, err := service.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock"), Lease: lease})
		if err != nil {
			failed <- err
			return
		}
		locked <- response
	}()
	if err := waitForKeys(ctx, client, "lock/", 2); err != nil {
		return err
	}
	select {
	case <-locked:
		return errors.New("the service locked what the recipe had locked")
	default:
	}
	fmt.Println("the service waits for the recipe")
	if err := mutex.Unlock(ctx); err != nil {
		return err
	}
	var key []byte
	select {
	case response := <-locked:
		key = response.Key
	case err := <-failed:
		return err
	}
	if err := mutex.TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
		return fmt.Errorf("the recipe should find the lock taken: %v", err)
	}
	fmt.Println("the recipe respects the service")
	if _, err := service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: key}); err != nil {
		return err
	}
	return mutex.TryLock(ctx)
}

func elections(ctx context.Context, client *clientv3.Client, session *concurrency.Session, lease int64) error {
	service := v3electionpb.NewElectionClient(client.ActiveConnection())
	election := concurrency.NewElection(session, "election")
	if err := election.Campaign(ctx, "recipe"); err != nil {
		return err
	}
	leader, err := service.Leader(ctx, &v3electionpb.LeaderRequest{Name: []byte("election")})
	if err != nil {
		return err
	}
	if string(leader.Kv.Value) != "recipe" {
		return fmt.Errorf("the service sees the leader %q", leader.Kv.Value)
	}
	fmt.Println("the service sees the recipe's leader")
	elected := make(chan *v3electionpb.LeaderKey, 1)
	failed := make(chan error, 1)
	go func() {
		request := &v3electionpb.CampaignRequest{Name: []byte("election"), Lease: lease, Value: []byte("service")}
		response, err := service.Campaign(ctx, request)
		if err != nil {
			failed <- err
			return
		}
		elected <- response.Leader
	}()
	if err := waitForKeys(ctx, client, "election/", 2); err != nil {
		return err
	}
	if err := election.Resign(ctx); err != nil {
		return err
	}
	var key *v3electionpb.LeaderKey
	select {
	case key = <-elected:
	case err := <-failed:
		return err
	}
	seen, err := election.Leader(ctx)
	if err != nil {
		return err
	}
	if string(seen.Kvs[0].Value) != "service" {
		return fmt.Errorf("the recipe sees the leader %q", seen.Kvs[0].Value)
	}
	fmt.Println("the recipe sees the service's leader")
	_, err = service.Resign(ctx, &v3electionpb.ResignRequest{Leader: key})
	return err
}

// waitForKeys waits until this many callers have queued.
func waitForKeys(ctx context.Context, client *clientv3.Client, prefix string, count int64) error {
	changes := client.Watch(ctx, prefix, clientv3.WithPrefix())
	for {
		found, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		if found.Count == count {
			return nil
		}
		if _, isOpen := <-changes; !isOpen {
			return ctx.Err()
		}
	}
}
