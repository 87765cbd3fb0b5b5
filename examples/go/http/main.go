// An HTTP provider and its consumer that use roost's own API, with only the standard library.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"sync/atomic"

	"example.com/hello/internal/demo"
)

var servicePath = "/v1/services/" + url.PathEscape(demo.Service)

func main() {
	demo.Main(provide, consume)
}

// provide stays listed for 15 s after it exits, so drain it first.
func provide(ctx context.Context, listener net.Listener) error {
	stop := demo.StartProvider(listener)
	defer stop()

	host, port, err := net.SplitHostPort(listener.Addr().String())
	if err != nil {
		return err
	}

	// The instance is registered while this request is open. The key resumes it on another node,
	// and the run id tells roost that the process has not restarted.
	id := rand.Text()
	registration := stream{
		method: http.MethodPost,
		path:   servicePath + "/live?" + url.Values{"id": {id}, "host": {host}, "port": {port}}.Encode(),
		header: http.Header{"Idempotency-Key": {rand.Text()}, "Roost-Run-Id": {id}},
	}
	return registration.keepOpen(ctx)
}

func consume(ctx context.Context, listener net.Listener) error {
	var addresses atomic.Pointer[[]string]
	addresses.Store(new([]string))
	stop := demo.StartConsumer(listener, func(ctx context.Context) (string, error) {
		return demo.CallAny(ctx, *addresses.Load())
	})
	defer stop()

	watch := stream{
		method: http.MethodGet,
		path:   servicePath + "?watch=true",
		header: http.Header{"Roost-Keep-Alive-Ms": {"1500"}},
		onMessage: func(data string) error {
			available, err := availableAddresses(data)
			if err == nil {
				addresses.Store(&available)
			}
			return err
		},
	}
	return watch.keepOpen(ctx)
}

// availableAddresses returns the instances of a list that accept traffic.
func availableAddresses(data string) ([]string, error) {
	var list struct {
		Providers []struct {
			Host, Status, Health string
			Port, Weight         int
		}
	}
	if err := json.Unmarshal([]byte(data), &list); err != nil {
		return nil, err
	}

	var addresses []string
	for _, instance := range list.Providers {
		if instance.Status == "up" && instance.Weight > 0 && instance.Health != "unhealthy" {
			addresses = append(addresses, net.JoinHostPort(instance.Host, strconv.Itoa(instance.Port)))
		}
	}
	return addresses, nil
}
