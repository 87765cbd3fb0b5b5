// Uses a client that openapi-generator has made. The arguments are a URL, a user and a password.
package main

import (
	"context"
	"log"
	"net/http"
	"os"

	roost "application/roostclient"
)

func main() {
	configuration := roost.NewConfiguration()
	configuration.Servers = roost.ServerConfigurations{{URL: os.Args[1]}}
	client := roost.NewAPIClient(configuration)
	login := roost.BasicAuth{UserName: os.Args[2], Password: os.Args[3]}
	ctx := context.WithValue(context.Background(), roost.ContextBasicAuth, login)

	cluster := must(client.ClusterAPI.GetCluster(ctx).Execute())
	expect(1, len(cluster.Members))

	znodes := client.ZnodesAPI
	create := roost.Op{Op: "create"}
	create.SetPath("/go")
	must(znodes.Multi(ctx).Multi(roost.Multi{Ops: []roost.Op{create}}).Execute())
	must(znodes.CreateZnode(ctx, "go/bytes").Body(data()).Execute())
	expect("aGn/", must(znodes.GetZnode(ctx, "go/bytes").Execute()).GetData())

	var options roost.OpenSession
	options.SetTimeoutMs(60_000)
	session := must(client.SessionsAPI.OpenSession(ctx).OpenSession(options).Execute())

	var instance roost.Registration
	instance.SetHost("127.0.0.1")
	instance.SetPort(80)
	services := client.ServicesAPI
	must(services.RegisterProvider(ctx, "go").RoostSession(session.Token).Registration(instance).Execute())
	expect(80, must(services.GetService(ctx, "go").Execute()).Providers[0].GetPort())

	lock := must(client.LocksAPI.AcquireLock(ctx, "go/lock").RoostSession(session.Token).Body(data()).Execute())
	expect(true, lock.Token > 0)
}

// data returns a file that is not valid UTF-8.
func data() *os.File {
	if err := os.WriteFile("data", []byte("hi\xff"), 0o600); err != nil {
		log.Fatal(err)
	}
	file, err := os.Open("data")
	if err != nil {
		log.Fatal(err)
	}
	return file
}

func must[T any](result T, _ *http.Response, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return result
}

func expect[T comparable](expected, actual T) {
	if expected != actual {
		log.Panicf("expected %v, got %v", expected, actual)
	}
}
