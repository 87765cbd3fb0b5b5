package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"time"

	"example.com/hello/internal/demo"
)

const (
	// A node that sends nothing for this long is assumed to hang.
	silence      = 6 * time.Second
	maxEventSize = 16 << 20
)

// A stream is a request whose response consists of server-sent events.
type stream struct {
	method, path string
	header       http.Header
	// Receives the data of each event that has no name.
	onMessage func(data string) error
}

// keepOpen repeats the request on the next node whenever it ends, until the context ends.
func (s stream) keepOpen(ctx context.Context) error {
	client, err := newClient()
	if err != nil {
		return err
	}

	nodes := strings.Split(demo.Env("ROOST_ENDPOINTS", "127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083"), ",")
	for i := 0; ; i = (i + 1) % len(nodes) {
		err := s.open(ctx, client, nodes[i])
		if ctx.Err() != nil {
			return nil
		}
		slog.Warn("trying the next node", "node", nodes[i], "error", err)
		demo.Pause(ctx, time.Second)
	}
}

func newClient() (*http.Client, error) {
	file := os.Getenv("ROOST_CA")
	if file == "" {
		return http.DefaultClient, nil
	}

	ca, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, fmt.Errorf("%s contains no certificate", file)
	}
	return &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}, nil
}

// open sends the request to one node, and returns the reason why the response has ended.
func (s stream) open(ctx context.Context, client *http.Client, node string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(silence, func() { cancel(errors.New("the node does not respond")) })
	defer watchdog.Stop()

	if !strings.Contains(node, "://") {
		scheme := "http://"
		if os.Getenv("ROOST_CA") != "" {
			scheme = "https://"
		}
		node = scheme + node
	}
	request, err := http.NewRequestWithContext(ctx, s.method, node+s.path, nil)
	if err != nil {
		return err
	}
	request.Header = s.header.Clone()
	if user, password, ok := strings.Cut(os.Getenv("ROOST_AUTH"), ":"); ok {
		request.SetBasicAuth(user, password)
	}

	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= 300 {
		reason, _ := io.ReadAll(response.Body)
		return fmt.Errorf("%s: %s", response.Status, reason)
	}
	return s.readEvents(response.Body, watchdog)
}

func (s stream) readEvents(body io.Reader, watchdog *time.Timer) error {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, maxEventSize)

	event := ""
	for lines.Scan() {
		watchdog.Reset(silence)

		switch field, value, _ := strings.Cut(lines.Text(), ": "); {
		case lines.Text() == "":
			event = ""
		case field == "event":
			event = value
		case field == "data" && (event == "error" || event == "stale"):
			return fmt.Errorf("%s: %s", event, value)
		case field == "data" && event == "" && s.onMessage != nil:
			if err := s.onMessage(value); err != nil {
				return err
			}
		}
	}
	return cmp.Or(lines.Err(), io.EOF)
}
