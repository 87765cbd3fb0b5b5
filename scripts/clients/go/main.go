// A gRPC program that uses etcd's libraries: it registers servers, and calls them by the name of their service. It reads commands:
//
//	start        starts a server, registers it with a lease, and prints its address
//	stop ADDR    revokes the lease of this server
//	call         calls the service a few times, and prints which servers have answered
//	lock NAME    takes a lock, and prints how often it was taken before, or `failed`
//	watch KEY    watches a key, and prints `watching`
//	strict KEY   does the same with WithRequireLeader
//	next         prints the next response of the latest watch: its values, its error, `empty` or `closed`
//
// If ETCD_USER is set to NAME:PASSWORD, the client has these credentials.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"sort"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
)

const patience = 30 * time.Second

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

type program struct {
	registry *clientv3.Client
	service  string
	manager  endpoints.Manager
	calls    grpc_health_v1.HealthClient
	leases   map[string]clientv3.LeaseID
	watch    clientv3.WatchChan
}

func newProgram(addresses, service string) *program {
	config := clientv3.Config{Endpoints: strings.Split(addresses, ","), DialTimeout: patience}
	config.Username, config.Password, _ = strings.Cut(os.Getenv("ETCD_USER"), ":")
	registry, err := clientv3.New(config)
	check(err)
	manager, err := endpoints.NewManager(registry, service)
	check(err)
	names, err := resolver.NewBuilder(registry)
	check(err)
	connection, err := grpc.NewClient("etcd:///"+service, grpc.WithResolvers(names),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`))
	check(err)
	calls := grpc_health_v1.NewHealthClient(connection)
	return &program{registry, service, manager, calls, map[string]clientv3.LeaseID{}, nil}
}

func (p *program) start(ctx context.Context) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	server := grpc.NewServer()
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	go server.Serve(listener)
	address := listener.Addr().String()
	lease, err := p.registry.Grant(ctx, 10)
	check(err)
	renewals, err := p.registry.KeepAlive(context.Background(), lease.ID)
	check(err)
	go func() {
		for range renewals {
		}
	}()
	instance := endpoints.Endpoint{Addr: address}
	check(p.manager.AddEndpoint(ctx, p.service+"/"+address, instance, clientv3.WithLease(lease.ID)))
	p.leases[address] = lease.ID
	return address
}

func (p *program) call(ctx context.Context) string {
	answered := map[string]bool{}
	for range 20 {
		var server peer.Peer
		request := &grpc_health_v1.HealthCheckRequest{}
		if _, err := p.calls.Check(ctx, request, grpc.Peer(&server)); err != nil {
			return err.Error()
		}
		answered[server.Addr.String()] = true
	}
	addresses := []string{}
	for address := range answered {
		addresses = append(addresses, address)
	}
	sort.Strings(addresses)
	return strings.Join(addresses, " ")
}

// lock counts with a read and a write, which only a lock makes correct. After an error, it is unknown whether it has counted.
func (p *program) lock(ctx context.Context, name string) (int, error) {
	session, err := concurrency.NewSession(p.registry, concurrency.WithTTL(5))
	if err != nil {
		return 0, err
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, name)
	if err := mutex.Lock(ctx); err != nil {
		return 0, err
	}
	counter := name + "-count"
	read, err := p.registry.Get(ctx, counter)
	if err != nil {
		return 0, err
	}
	count := 0
	if len(read.Kvs) > 0 {
		fmt.Sscan(string(read.Kvs[0].Value), &count)
	}
	_, err = p.registry.Put(ctx, counter, fmt.Sprint(count+1))
	return count, err
}

// next describes the next response of the watch.
func (p *program) next(ctx context.Context) string {
	select {
	case <-ctx.Done():
		return "timeout"
	case response, isOpen := <-p.watch:
		if !isOpen {
			return "closed"
		}
		if err := response.Err(); err != nil {
			return err.Error()
		}
		if len(response.Events) == 0 {
			return "empty"
		}

		values := []string{}
		for _, event := range response.Events {
			values = append(values, string(event.Kv.Value))
		}
		return strings.Join(values, " ")
	}
}

func main() {
	p := newProgram(os.Args[1], os.Args[2])
	commands := bufio.NewScanner(os.Stdin)
	for commands.Scan() {
		words := strings.Fields(commands.Text())
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		switch words[0] {
		case "start":
			fmt.Println(p.start(ctx))
		case "stop":
			_, err := p.registry.Revoke(ctx, p.leases[words[1]])
			check(err)
			fmt.Println("stopped")
		case "call":
			fmt.Println(p.call(ctx))
		case "watch":
			p.watch = p.registry.Watch(context.Background(), words[1])
			fmt.Println("watching")
		case "strict":
			p.watch = p.registry.Watch(clientv3.WithRequireLeader(context.Background()), words[1])
			fmt.Println("watching")
		case "next":
			fmt.Println(p.next(ctx))
		case "lock":
			count, err := p.lock(ctx, words[1])
			if err != nil {
				fmt.Println("failed")
			} else {
				fmt.Println(count)
			}
		}
		cancel()
	}
}
