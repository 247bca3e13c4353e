package main

import (
	"cmp"
	"compress/flate"
	"context"
	"errors"
	"iter"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"
)

// A goConnection is the official client, with its default retries and load balancing.
type goConnection struct{ *clientv3.Client }

func init() {
	// All clients share one thread, which the default level would keep busy. Servers choose their own level.
	check(gzip.SetLevel(flate.BestSpeed))
}

// connect waits for a member only if it has to log in.
func connect(rate link, user string, members ...string) (goConnection, error) {
	config := clientv3.Config{Endpoints: members, Logger: zap.NewNop(), TLS: tlsFor(members[0])}
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(rate.dial)}
	if *usesGzip {
		config.DialOptions = append(config.DialOptions, grpc.WithDefaultCallOptions(grpc.UseCompressor(gzip.Name)))
	}
	if *password != "" {
		config.Username, config.Password, config.DialTimeout = user, *password, heavyLimit
	}
	client, err := clientv3.New(config)
	return goConnection{client}, err
}

func dialGo(rate link, members ...string) (via goConnection) {
	check(retry(setupLimit, func(context.Context) (err error) {
		via, err = connect(rate, appUser, members...)
		return err
	}))
	return via
}

// createWatch adds a watch to the stream that the client's other watches keep open, and cancels it once it is created.
func (c goConnection) createWatch(ctx context.Context, key string) error {
	response, isOpen := <-c.Watch(ctx, key, clientv3.WithCreatedNotify())
	switch {
	case !isOpen:
		return cmp.Or(ctx.Err(), errors.New("the watch was closed"))
	case response.Err() != nil && strings.HasPrefix(response.Err().Error(), "rpc error:"):
		// The server has put its status into the reason for the cancellation.
		return status.Error(codes.FailedPrecondition, response.Err().Error())
	}
	return response.Err()
}

// withOwnStreams shares the TCP connections, but not the streams for watches and keepalives.
func (c goConnection) withOwnStreams() goConnection {
	client := clientv3.NewCtxClient(c.Ctx())
	client.KV, client.Watcher, client.Lease = c.KV, clientv3.NewWatcher(c.Client), clientv3.NewLease(c.Client)
	return goConnection{client}
}

func (c goConnection) put(ctx context.Context, key, value string, lease int64) (int64, error) {
	response, err := c.Put(ctx, key, value, clientv3.WithLease(clientv3.LeaseID(lease)))
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (c goConnection) list(ctx context.Context, prefix string) (listing, error) {
	response, err := c.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return listing{}, err
	}
	result := listing{revision: response.Header.Revision, values: map[string]string{}}
	for _, kv := range response.Kvs {
		result.values[string(kv.Key)] = string(kv.Value)
	}
	return result, nil
}

func (c goConnection) delete(ctx context.Context, key string) (int64, error) {
	response, err := c.Delete(ctx, key)
	if err != nil || response.Deleted == 0 {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (c goConnection) grant(ctx context.Context, ttl int64) (int64, error) {
	response, err := c.Grant(ctx, ttl)
	if err != nil {
		return 0, err
	}
	return int64(response.ID), nil
}

func (c goConnection) timeToLive(ctx context.Context, lease int64) (int64, error) {
	response, err := c.TimeToLive(ctx, clientv3.LeaseID(lease))
	if err != nil {
		return 0, err
	}
	return response.TTL, nil
}

func (c goConnection) keepAlive(ctx context.Context, lease int64) error {
	responses, err := c.KeepAlive(ctx, clientv3.LeaseID(lease))
	if err == nil && <-responses == nil {
		return errors.New("the first keepalive has failed")
	}
	return err
}

func (c goConnection) lock(ctx context.Context, name string, lease int64) (string, error) {
	session, err := concurrency.NewSession(c.Client, concurrency.WithLease(clientv3.LeaseID(lease)))
	if err != nil {
		return "", err
	}
	defer session.Orphan()
	mutex := concurrency.NewMutex(session, name)
	err = mutex.Lock(ctx)
	return mutex.Key(), err
}

func (c goConnection) watch(ctx context.Context, prefix string, options watchOptions) iter.Seq[watchResponse] {
	all := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(options.from), clientv3.WithCreatedNotify()}
	if options.prevKV {
		all = append(all, clientv3.WithPrevKV())
	}
	if options.requireLeader {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	return func(yield func(watchResponse) bool) {
		for response := range c.Watch(ctx, prefix, all...) {
			result := watchResponse{revision: response.Header.GetRevision(), compacted: response.CompactRevision}
			for _, e := range response.Events {
				result.events = append(result.events, event{string(e.Kv.Key), e.Kv.ModRevision, e.Type == clientv3.EventTypeDelete})
			}
			if !yield(result) {
				return
			}
		}
	}
}
