// A gRPC provider that registers with etcd's client, and a consumer that uses etcd's resolver.
package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"example.com/hello/internal/demo"
	"example.com/hello/internal/grpcdemo"
)

const leaseSeconds = 20

// With ETCD_PREFIX=roost/, a consumer also finds the instances of all other protocols.
var target = demo.Env("ETCD_PREFIX", "service/") + demo.Service

func main() {
	demo.Main(provide, consume)
}

func connect() (*clientv3.Client, error) {
	nodes := demo.Env("ETCD_ENDPOINTS", "127.0.0.1:8151,127.0.0.1:8152,127.0.0.1:8153")
	config := clientv3.Config{
		Endpoints: strings.Split(nodes, ","),
		// Leave a node that hangs.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
	}
	config.Username, config.Password, _ = strings.Cut(os.Getenv("ETCD_USER"), ":")

	if ca := os.Getenv("ETCD_CACERT"); ca != "" {
		var err error
		if config.TLS, err = (transport.TLSInfo{TrustedCAFile: ca}).ClientConfig(); err != nil {
			return nil, err
		}
	}
	return clientv3.New(config)
}

func provide(ctx context.Context, listener net.Listener) error {
	client, err := connect()
	if err != nil {
		return err
	}
	defer client.Close()

	stop := grpcdemo.StartProvider(listener)
	defer stop()

	for ctx.Err() == nil {
		if err := register(ctx, client, listener.Addr().String()); err != nil {
			slog.Warn("the registration has ended", "error", err)
			demo.Pause(ctx, time.Second)
		}
	}
	return nil
}

// register keeps the address registered until the context ends or the lease is lost.
func register(ctx context.Context, client *clientv3.Client, address string) error {
	manager, err := endpoints.NewManager(client, target)
	if err != nil {
		return err
	}

	lease, err := client.Grant(ctx, leaseSeconds)
	if err != nil {
		return err
	}
	endpoint := endpoints.Endpoint{Addr: address}
	if err := manager.AddEndpoint(ctx, target+"/"+address, endpoint, clientv3.WithLease(lease.ID)); err != nil {
		return err
	}

	if err := keepAlive(ctx, client, lease.ID); ctx.Err() == nil {
		return err
	}

	shutdown, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	_, err = client.Revoke(shutdown, lease.ID)
	return err
}

// keepAlive renews a lease until it has expired or the context ends.
func keepAlive(ctx context.Context, client *clientv3.Client, lease clientv3.LeaseID) error {
	for {
		renewals, err := client.KeepAlive(ctx, lease)
		if err != nil {
			return err
		}
		for range renewals {
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}

		// The client gives up after one TTL without a response, but a lease outlives an outage of
		// the cluster. A new lease would count as a restart, and end a drain.
		if left, err := client.TimeToLive(ctx, lease); err == nil && left.TTL < 0 {
			return errors.New("the lease has expired")
		}
	}
}

func consume(ctx context.Context, listener net.Listener) error {
	client, err := connect()
	if err != nil {
		return err
	}
	defer client.Close()

	builder, err := resolver.NewBuilder(client)
	if err != nil {
		return err
	}
	channel, err := grpc.NewClient("etcd:///"+target,
		grpc.WithResolvers(builder),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`))
	if err != nil {
		return err
	}
	defer channel.Close()

	grpcdemo.RunConsumer(ctx, listener, channel)
	return nil
}
