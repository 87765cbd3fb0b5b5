// Package demo stands in for your application. It contains nothing about the registry.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"
)

const callTimeout = 10 * time.Second

// Service is the name that providers register and consumers look up.
var Service = Env("SERVICE", "hello")

// Env returns an environment variable, or the fallback if the variable is empty.
func Env(name, fallback string) string {
	return cmp.Or(os.Getenv(name), fallback)
}

// A Role serves on the listener until the context ends.
type Role func(ctx context.Context, listener net.Listener) error

// Main runs the role that the command line selects, until SIGTERM or Ctrl-C.
func Main(provider, consumer Role) {
	roles := map[string]Role{"provider": provider, "consumer": consumer}
	if len(os.Args) != 2 || roles[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage:", os.Args[0], "provider|consumer")
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	listener, err := net.Listen("tcp", net.JoinHostPort(Env("IP", "127.0.0.1"), Env("PORT", "9001")))
	if err == nil {
		err = roles[os.Args[1]](ctx, listener)
	}
	if err != nil {
		slog.Error("exiting", "error", err)
		os.Exit(1)
	}
}

// Pause waits for the duration, or until the context ends.
func Pause(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}

// StartProvider serves GET /hello. The returned function finishes the open requests and stops.
func StartProvider(listener net.Listener) (stop func()) {
	return serve(listener, "GET /hello", func(response http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(response, "Hello from ", listener.Addr())
	})
}

// StartConsumer serves GET /call, which calls a provider once and returns its reply.
func StartConsumer(listener net.Listener, call func(context.Context) (string, error)) (stop func()) {
	return serve(listener, "GET /call", func(response http.ResponseWriter, request *http.Request) {
		ctx, cancel := context.WithTimeout(request.Context(), callTimeout)
		defer cancel()

		reply, err := call(ctx)
		if err != nil {
			http.Error(response, err.Error(), http.StatusBadGateway)
			return
		}
		fmt.Fprintln(response, reply)
	})
}

func serve(listener net.Listener, route string, handler http.HandlerFunc) (stop func()) {
	routes := http.NewServeMux()
	routes.Handle(route, handler)

	server := &http.Server{Handler: routes, ReadHeaderTimeout: callTimeout}
	go server.Serve(listener)
	return func() { server.Shutdown(context.Background()) }
}

// CallAny sends a request to one of the addresses.
func CallAny(ctx context.Context, addresses []string) (string, error) {
	if len(addresses) == 0 {
		return "", errors.New("the service has no instances")
	}

	url := "http://" + addresses[rand.N(len(addresses))] + Env("CALL_PATH", "/hello")
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", url, response.Status)
	}
	reply, err := io.ReadAll(response.Body)
	return string(reply), err
}
