// Puts, lists and watches values with net/http, through the JSON gateway over HTTP/2.
// tests/interop/tests/suite/real_clients/sizes.rs says how.
//
// usage: SSL_CERT_FILE=CA sizes-http URL WRITERS SIZE...
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"sync"
)

type keyValue struct{ Value []byte }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func post(path string, request any) io.ReadCloser {
	body := bytes.NewReader(must(json.Marshal(request)))
	response := must(http.Post(os.Args[1]+"/v3/"+path, "application/json", body))
	if response.StatusCode != http.StatusOK || response.ProtoMajor != 2 {
		log.Fatalf("%s: %s %s %s", path, response.Proto, response.Status, must(io.ReadAll(response.Body)))
	}
	return response.Body
}

func next[T any](decoder *json.Decoder) (message T) {
	must(0, decoder.Decode(&message))
	return message
}

func call[T any](path string, request any) T {
	body := post(path, request)
	defer body.Close()
	return next[T](json.NewDecoder(body))
}

func main() {
	writers := must(strconv.Atoi(os.Args[2]))
	prefix := map[string][]byte{"key": []byte("k"), "range_end": []byte("l")}
	watch := json.NewDecoder(post("watch", map[string]any{"create_request": prefix}))
	next[any](watch)

	for _, size := range os.Args[3:] {
		value := bytes.Repeat([]byte("v"), must(strconv.Atoi(size)))
		var puts sync.WaitGroup
		for writer := range writers {
			puts.Go(func() { call[any]("kv/put", map[string][]byte{"key": fmt.Append(nil, "k", writer), "value": value}) })
		}
		puts.Wait()

		var listed, watched []int
		for _, kv := range call[struct{ Kvs []keyValue }]("kv/range", prefix).Kvs {
			listed = append(listed, len(kv.Value))
		}
		for len(watched) < writers {
			type response struct{ Events []struct{ Kv keyValue } }
			for _, event := range next[struct{ Result response }](watch).Result.Events {
				watched = append(watched, len(event.Kv.Value))
			}
		}
		fmt.Println("listed", listed, "watched", watched)
	}
}
