package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const prefix = "/app/ledger/"

type etcd struct{ client *clientv3.Client }

// connectToEtcd configures TLS as Go programs usually do: the certificate is read for each connection, but the CA file
// only once. The comma-separated endpoints are read again on SIGHUP.
func connectToEtcd(certificates, endpointsFile string) etcd {
	endpoints := func() []string {
		return strings.Split(strings.TrimSpace(string(must(os.ReadFile(endpointsFile)))), ",")
	}
	files := transport.TLSInfo{
		TrustedCAFile: certificates + "/ca.crt",
		CertFile:      certificates + "/client.crt",
		KeyFile:       certificates + "/client.key",
	}
	client := must(clientv3.New(clientv3.Config{
		Endpoints:            endpoints(),
		TLS:                  must(files.ClientConfig()),
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
	}))
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGHUP)
	go func() {
		for range reload {
			client.SetEndpoints(endpoints()...)
		}
	}()
	return etcd{client}
}

func (e etcd) create(ctx context.Context, key string) (int64, error) {
	response, err := e.client.Put(ctx, prefix+key, "")
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (e etcd) list(ctx context.Context) (entries []entry, revision int64, err error) {
	response, err := e.client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return nil, 0, err
	}
	for _, kv := range response.Kvs {
		entries = append(entries, entry{kv.ModRevision, string(kv.Key[len(prefix):])})
	}
	return entries, response.Header.Revision, nil
}

func (e etcd) watch(ctx context.Context, after int64, report func(entry)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for response := range e.client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(after+1)) {
		if err := response.Err(); errors.Is(err, rpctypes.ErrCompacted) {
			return errCompacted
		} else if err != nil {
			return err
		}
		for _, event := range response.Events {
			report(entry{event.Kv.ModRevision, string(event.Kv.Key[len(prefix):])})
		}
	}
	return errors.New("the watch was closed")
}
