// Command watches holds watches with clientv3, so that a test can compare their events with those of another client.
// It reads one command a line from standard input:
//
//	watch NAMESPACE KEY START_REVISION [OPTION...]   creates a watch; "-" stands for no namespace
//	read NUMBER REVISION                             prints events of that watch, up to one of this revision or later
//
// Each event is printed in protobuf, after its length as four bytes. The length 0 ends the answer to a command.
package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/protobuf/proto"
)

var options = map[string]clientv3.OpOption{
	"prefix":     clientv3.WithPrefix(),
	"from-key":   clientv3.WithFromKey(),
	"previous":   clientv3.WithPrevKV(),
	"progress":   clientv3.WithProgressNotify(),
	"no-puts":    clientv3.WithFilterPut(),
	"no-deletes": clientv3.WithFilterDelete(),
}

func main() {
	if err := run(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "watches:", err)
		os.Exit(1)
	}
}

func run(endpoint string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return fmt.Errorf("new client: %w", err)
	}
	defer client.Close()

	var watches []clientv3.WatchChan
	output := bufio.NewWriter(os.Stdout)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if words[0] == "watch" {
			var created clientv3.WatchChan
			created, err = create(client, words[1], words[2], number(words[3]), words[4:])
			watches = append(watches, created)
		} else {
			err = printEvents(output, watches[number(words[1])], number(words[2]))
		}
		if err = errors.Join(err, printMessage(output, nil), output.Flush()); err != nil {
			return fmt.Errorf("%s: %w", lines.Text(), err)
		}
	}
	return nil
}

func create(client *clientv3.Client, prefix, key string, start int64, names []string) (clientv3.WatchChan, error) {
	chosen := []clientv3.OpOption{clientv3.WithRev(start), clientv3.WithCreatedNotify()}
	for _, name := range names {
		if end, isRange := strings.CutPrefix(name, "to="); isRange {
			chosen = append(chosen, clientv3.WithRange(end))
		} else {
			chosen = append(chosen, options[name])
		}
	}

	watcher := client.Watcher
	if prefix != "-" {
		watcher = namespace.NewWatcher(watcher, prefix)
	}
	watch := watcher.Watch(context.Background(), key, chosen...)
	confirmation := <-watch
	return watch, confirmation.Err()
}

func printEvents(output io.Writer, watch clientv3.WatchChan, last int64) error {
	for response := range watch {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			message, err := proto.Marshal(event)
			if err = errors.Join(err, printMessage(output, message)); err != nil {
				return err
			}
		}
		if count := len(response.Events); count > 0 && response.Events[count-1].Kv.ModRevision >= last {
			return nil
		}
	}
	return errors.New("the watch has ended")
}

func printMessage(output io.Writer, message []byte) error {
	_, err := output.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(message))), message...))
	return err
}

func number(text string) int64 {
	value, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		panic(err)
	}
	return value
}
