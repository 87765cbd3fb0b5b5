// Package grpcdemo stands in for your gRPC service. It uses the standard health service, so that
// the examples need no generated code.
package grpcdemo

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"

	"example.com/hello/internal/demo"
)

// StartProvider serves gRPC. The returned function finishes the open calls and stops.
func StartProvider(listener net.Listener) (stop func()) {
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	go server.Serve(listener)
	return server.GracefulStop
}

// RunConsumer serves GET /call until the context ends. Each request makes one call on the channel.
func RunConsumer(ctx context.Context, listener net.Listener, channel *grpc.ClientConn) {
	client := healthpb.NewHealthClient(channel)
	stop := demo.StartConsumer(listener, func(ctx context.Context) (string, error) {
		var provider peer.Peer
		response, err := client.Check(ctx, &healthpb.HealthCheckRequest{}, grpc.Peer(&provider))
		if err != nil {
			return "", err
		}
		return fmt.Sprintf("%s is %s", provider.Addr, response.Status), nil
	})

	<-ctx.Done()
	stop()
}
