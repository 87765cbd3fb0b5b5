// Registers an instance with a gRPC check through Consul's Go client, and prints what the agent's
// endpoints say about it, as JSON. The argument is both the service and the id.
package main

import (
	"encoding/json"
	"log"
	"net"
	"os"
	"time"

	"github.com/hashicorp/consul/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func register(agent *api.Agent, id string, address *net.TCPAddr) {
	instance := &api.AgentServiceRegistration{
		ID:      id,
		Name:    id,
		Tags:    []string{"v2"},
		Port:    address.Port,
		Weights: &api.AgentWeights{Passing: 3, Warning: 1},
		Check: &api.AgentServiceCheck{
			GRPC:                           address.String() + "/shop.Orders",
			Interval:                       "1s",
			SuccessBeforePassing:           1,
			FailuresBeforeCritical:         2,
			DeregisterCriticalServiceAfter: "1m",
		},
	}
	check(agent.ServiceRegisterOpts(instance, api.ServiceRegisterOpts{ReplaceExistingChecks: true}))
}

func waitUntilPassing(client *api.Client, id string) *api.AgentService {
	options := &api.QueryOptions{AllowStale: true}
	for {
		entries, meta, err := client.Health().Service(id, "v2", true, options)
		check(err)
		if len(entries) > 0 {
			return entries[0].Service
		}
		options.WaitIndex = meta.LastIndex
	}
}

func main() {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	server, statuses := grpc.NewServer(), health.NewServer()
	healthpb.RegisterHealthServer(server, statuses)
	go server.Serve(listener)

	client, err := api.NewClient(api.DefaultConfig())
	check(err)
	agent, id := client.Agent(), os.Args[1]
	register(agent, id, listener.Addr().(*net.TCPAddr))

	seen := map[string]any{}
	seen["before serving"], _, err = agent.AgentHealthServiceByID(id)
	check(err)
	statuses.SetServingStatus("shop.Orders", healthpb.HealthCheckResponse_SERVING)
	seen["weights"] = waitUntilPassing(client, id).Weights

	service, _, err := agent.Service(id, nil)
	check(err)
	_, meta, err := agent.Service(id, &api.QueryOptions{WaitHash: service.ContentHash, WaitTime: time.Second})
	check(err)
	seen["same hash"] = service.ContentHash != "" && meta.LastContentHash == service.ContentHash
	seen["has blocked"] = meta.RequestTime > 900*time.Millisecond

	check(json.NewEncoder(os.Stdout).Encode(seen))
}
