// An HTTP provider and its consumer, with Consul's client. The client reads CONSUL_HTTP_ADDR,
// CONSUL_CACERT and CONSUL_HTTP_TOKEN itself.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"example.com/hello/internal/demo"
)

const (
	ttl            = 20 * time.Second
	requestTimeout = 5 * time.Second
	watchTime      = 30 * time.Second
)

func main() {
	demo.Main(provide, consume)
}

func provide(ctx context.Context, listener net.Listener) error {
	config := api.DefaultConfig()
	config.Transport.ResponseHeaderTimeout = requestTimeout
	client, err := api.NewClient(config)
	if err != nil {
		return err
	}

	stop := demo.StartProvider(listener)
	defer stop()

	address := listener.Addr().(*net.TCPAddr)
	instance := &api.AgentServiceRegistration{
		ID:      fmt.Sprintf("%s-%s-%d", demo.Service, address.IP, address.Port),
		Name:    demo.Service,
		Address: address.IP.String(),
		Port:    address.Port,
		Check:   &api.AgentServiceCheck{TTL: ttl.String(), Status: api.HealthPassing, DeregisterCriticalServiceAfter: "1m"},
	}
	for ctx.Err() == nil {
		if err := heartbeat(client.Agent(), instance); err != nil {
			slog.Warn("the heartbeat has failed", "error", err)
		}
		demo.Pause(ctx, ttl/4)
	}

	// The deadline of a drain may have removed the instance already.
	if err := client.Agent().ServiceDeregister(instance.ID); !isNotFound(err) {
		return err
	}
	return nil
}

// heartbeat renews the instance's check, or registers the instance if it is unknown.
func heartbeat(agent *api.Agent, instance *api.AgentServiceRegistration) error {
	err := agent.UpdateTTL("service:"+instance.ID, "", api.HealthPassing)
	if isNotFound(err) {
		return agent.ServiceRegister(instance)
	}
	return err
}

func isNotFound(err error) bool {
	status, ok := errors.AsType[api.StatusError](err)
	return ok && status.Code == http.StatusNotFound
}

func consume(ctx context.Context, listener net.Listener) error {
	config := api.DefaultConfig()
	config.Transport.ResponseHeaderTimeout = watchTime + requestTimeout
	client, err := api.NewClient(config)
	if err != nil {
		return err
	}

	var addresses atomic.Pointer[[]string]
	addresses.Store(new([]string))
	stop := demo.StartConsumer(listener, func(ctx context.Context) (string, error) {
		return demo.CallAny(ctx, *addresses.Load())
	})
	defer stop()

	// Each blocking query returns when the list changes. After an error, the last list stays in use.
	options := (&api.QueryOptions{WaitTime: watchTime}).WithContext(ctx)
	for {
		entries, meta, err := client.Health().Service(demo.Service, "", true, options)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			slog.Warn("the lookup has failed", "error", err)
			demo.Pause(ctx, time.Second)
			continue
		}

		var passing []string
		for _, entry := range entries {
			passing = append(passing, net.JoinHostPort(entry.Service.Address, strconv.Itoa(entry.Service.Port)))
		}
		addresses.Store(&passing)
		options.WaitIndex = meta.LastIndex
	}
}
