// Writes, watches and holds a lease until SIGTERM, and then checks that nothing was lost. It prints each failed call.
//
//	continuity DIRECTORY ENDPOINT...
//
// The directory is the output of `etcdctl certs issue`, and is read again for each connection.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

type reloading struct {
	credentials.TransportCredentials
}

func (reloading) ClientHandshake(ctx context.Context, host string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	dir := os.Args[1]
	files := transport.TLSInfo{TrustedCAFile: dir + "/ca.crt", CertFile: dir + "/client.crt", KeyFile: dir + "/client.key"}
	config, err := files.ClientConfig()
	if err != nil {
		return nil, nil, err
	}
	return credentials.NewTLS(config).ClientHandshake(ctx, host, conn)
}

func connect(endpoints ...string) *clientv3.Client {
	option := grpc.WithTransportCredentials(reloading{credentials.NewTLS(&tls.Config{})})
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints, DialOptions: []grpc.DialOption{option}}))
}

func main() {
	running, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	endpoints := os.Args[2:]
	cli := connect(endpoints...)
	lease := must(cli.Grant(ctx, 10)).ID
	responses := must(cli.KeepAlive(ctx, lease))
	go func() {
		for range responses {
		}
	}()
	revision := must(cli.Put(ctx, "leased", "", clientv3.WithLease(lease))).Header.Revision
	watch := cli.Watch(ctx, "key/", clientv3.WithPrefix(), clientv3.WithRev(revision+1))

	acknowledged := map[string]int64{}
	put := func(through *clientv3.Client, key string) {
		call, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		if response, err := through.Put(call, key, ""); err != nil {
			fmt.Println("failed:", key, err)
		} else {
			acknowledged[key] = response.Header.Revision
		}
	}
	for n := 0; running.Err() == nil; n++ {
		put(cli, fmt.Sprint("key/", n))
		// Only a new connection sees a new certificate.
		if n%10 == 0 {
			fresh := connect(endpoints[n/10%len(endpoints)])
			put(fresh, fmt.Sprint("key/fresh/", n))
			fresh.Close()
		}
		time.Sleep(50 * time.Millisecond)
	}

	stored, writes := must(cli.Get(ctx, "key/", clientv3.WithPrefix())), len(acknowledged)
	for _, kv := range stored.Kvs {
		if acknowledged[string(kv.Key)] == kv.ModRevision {
			delete(acknowledged, string(kv.Key))
		}
	}
	if leased := must(cli.Get(ctx, "leased")).Count; writes == 0 || len(acknowledged) > 0 || leased != 1 {
		log.Fatalf("%d writes, lost: %v, leased keys: %d", writes, acknowledged, leased)
	}
	for revision < stored.Header.Revision {
		response, open := <-watch
		if !open {
			log.Fatal("the watch was closed at revision ", revision)
		}
		for _, event := range response.Events {
			if revision++; event.Kv.ModRevision != revision {
				log.Fatal("the watch missed revision ", revision)
			}
		}
	}
	fmt.Println("all", writes, "writes, their events and the lease are intact")
}
