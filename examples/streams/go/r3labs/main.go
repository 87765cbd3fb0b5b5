// Follows the children of a znode with r3labs/sse. The argument is the URL of the watch.
package main

import (
	"log"
	"os"
	"time"

	"github.com/r3labs/sse/v2"
	"gopkg.in/cenkalti/backoff.v1"

	"example.com/streams/internal/children"
)

func main() {
	// A snapshot is a single line, and the default limit is 64 KiB.
	client := sse.NewClient(os.Args[1], sse.ClientMaxBufferSize(64<<20))
	// The library's own retries hide errors, and stop when a node ends the stream.
	client.ReconnectStrategy = &backoff.StopBackOff{}

	var list children.List
	for {
		// The client remembers the last event's ID between the calls.
		err := client.SubscribeRaw(func(event *sse.Event) {
			// If the connection breaks, the library delivers the part of the event that has
			// arrived. It has no ID yet, so the node sends it again.
			if err := list.Apply(string(event.Event), event.Data); err != nil {
				log.Print(err)
			}
		})
		log.Printf("reconnecting after: %v", err)
		time.Sleep(time.Second)
	}
}
