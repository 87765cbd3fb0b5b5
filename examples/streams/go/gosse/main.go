// Follows the children of a znode with go-sse. The argument is the URL of the watch.
package main

import (
	"log"
	"net/http"
	"os"
	"time"

	"github.com/tmaxmax/go-sse"

	"example.com/streams/internal/children"
)

func main() {
	request, err := http.NewRequest(http.MethodGet, os.Args[1], nil)
	if err != nil {
		log.Fatal(err)
	}

	// The library's own retries hide errors, and stop after a 503.
	client := sse.Client{Backoff: sse.Backoff{MaxRetries: -1}}
	connection := client.NewConnection(request)
	// A snapshot is a single line, and the default limit is 64 KiB.
	connection.Buffer(nil, 64<<20)

	var list children.List
	connection.SubscribeToAll(func(event sse.Event) {
		if err := list.Apply(event.Type, []byte(event.Data)); err != nil {
			log.Fatal(err)
		}
	})

	for {
		// The connection remembers the last event's ID between the calls.
		log.Printf("reconnecting after: %v", connection.Connect())
		time.Sleep(time.Second)
	}
}
