// A gRPC consumer that finds its providers through xDS. The provider knows nothing about the
// registry, and runs under `roost run`.
package main

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	_ "google.golang.org/grpc/xds" // Resolves xds:/// with the file in GRPC_XDS_BOOTSTRAP.

	"example.com/hello/internal/demo"
	"example.com/hello/internal/grpcdemo"
)

func main() {
	demo.Main(provide, consume)
}

func provide(ctx context.Context, listener net.Listener) error {
	stop := grpcdemo.StartProvider(listener)
	<-ctx.Done()
	stop()
	return nil
}

func consume(ctx context.Context, listener net.Listener) error {
	channel, err := grpc.NewClient("xds:///"+demo.Service,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		// Close the connection to an instance that has become unreachable.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 6 * time.Minute, Timeout: 3 * time.Second}))
	if err != nil {
		return err
	}
	defer channel.Close()

	grpcdemo.RunConsumer(ctx, listener, channel)
	return nil
}
