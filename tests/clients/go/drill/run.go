package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// How long watchers may catch up after the last call, and how long the final reads may fail.
const finishLimit = 6 * time.Second

type grantedLease struct {
	id        int64
	requested time.Time
}

// A run is all clients of one cluster. The drill's time limit bounds what they record.
type run struct {
	ctx       context.Context
	members   []string
	recorders map[string]*recorder
	clients   []*client
	scan      *client
	watchers  []*watcher
	calls     sync.WaitGroup
	transfers sync.WaitGroup
	// Cancelled when no more calls are to be sent.
	active    context.Context
	stopCalls context.CancelFunc
	// For the setup, the workloads and the evaluation.
	shared goConnection
	// For the transfers, if there is a proxy.
	viaProxy goConnection
	// The keys of the client with all endpoints, which every client watches, and those of the workloads.
	watched, bulk *feed
	fixed, listed map[string]string
	firstRevision int64
	// It is never renewed.
	longLease   grantedLease
	newestLease atomic.Pointer[grantedLease]
}

func (r *run) recorder(name string) *recorder {
	if r.recorders[name] == nil {
		r.recorders[name] = &recorder{name: name, samples: map[sampleKey]sample{}}
	}
	return r.recorders[name]
}

func (r *run) addClient(name string, interval time.Duration, connections ...connection) *client {
	c := &client{recorder: r.recorder(name), run: r, connections: connections, interval: interval}
	c.feed = newFeed(steadyPrefix + name + "/")
	r.clients = append(r.clients, c)
	return c
}

// dialAll returns once the client sends its calls to every member.
func dialAll(members []string) goConnection {
	via, seen := dialGo(unlimited, members...), map[uint64]bool{}
	check(retry(setupLimit, func(ctx context.Context) error {
		for range members {
			response, err := via.Get(ctx, "probe")
			if err != nil {
				return err
			}
			seen[response.Header.MemberId] = true
		}
		if len(seen) < len(members) {
			return errors.New("not all members respond")
		}
		return nil
	}))
	return via
}

func start(members []string) *run {
	r := &run{ctx: context.Background(), members: members, recorders: map[string]*recorder{}}
	if *password != "" {
		check(retry(setupLimit, func(ctx context.Context) error { return addAppUser(ctx, members) }))
	}
	r.shared, r.bulk = dialAll(members), newFeed("bulk/")
	check(retry(setupLimit, r.writeFixtures))
	all, balancer := dialAll(members), balance(members)
	var viaGo, viaJSON []connection
	for i, member := range members {
		viaGo, viaJSON = append(viaGo, all.withOwnStreams()), append(viaJSON, dialJSON(unlimited, balancer))
		r.addClient(fmt.Sprint("go-one-", i), 530*time.Millisecond, dialGo(unlimited, member))
	}
	r.watched = r.addClient("go-all", 130*time.Millisecond, viaGo...).feed
	r.addClient("json", 290*time.Millisecond, viaJSON...)
	if *proxyAddress != "" {
		r.viaProxy = dialAll([]string{*proxyAddress})
		r.addClient("proxy", 370*time.Millisecond, dialGo(unlimited, *proxyAddress))
	}
	for _, c := range r.clients {
		c.prepare()
	}
	r.scan = &client{recorder: r.recorder("scan"), run: r, interval: time.Second}
	r.scan.connections = []connection{dialGo(unlimited, members...)}
	return r
}

// begin starts what is measured. The setup before it can take very different times on the two sides.
func (r *run) begin(*recorder, int) {
	check(retry(setupLimit, func(ctx context.Context) (err error) {
		r.longLease.requested = time.Now()
		r.longLease.id, err = r.shared.grant(ctx, longTTL)
		return err
	}))
	r.newestLease.Store(&r.longLease)
	r.active, r.stopCalls = context.WithCancel(r.ctx)
	for _, c := range r.clients {
		r.calls.Go(func() { c.keepBusy(r.active) })
	}
	r.calls.Go(func() { r.scan.keepScanning(r.active) })
}

func (r *run) writeFixtures(ctx context.Context) error {
	if _, err := r.putBatch(ctx, listedPrefix); err != nil {
		return err
	}
	fixed, err := r.shared.list(ctx, fixedPrefix)
	if err != nil {
		return err
	}
	r.fixed, r.firstRevision = fixed.values, fixed.revision
	r.listed = maps.Clone(r.fixed)
	maps.DeleteFunc(r.listed, func(key, _ string) bool { return !strings.HasPrefix(key, listedPrefix) })
	return nil
}

func (r *run) finish() []sample {
	r.stopCalls()
	r.calls.Wait()
	cluster, began := r.recorder("cluster"), time.Now()
	if err := retry(finishLimit, func(ctx context.Context) error { return r.evaluate(ctx, cluster) }); err != nil {
		cluster.fail("final read", began, err)
		cluster.longest(longestWait, began, time.Now(), finishLimit, "final read")
	}
	for end := time.Now().Add(finishLimit); time.Now().Before(end) && slices.ContainsFunc(r.watchers, (*watcher).isBehind); {
		time.Sleep(retryPause)
	}
	for _, w := range r.watchers {
		w.evaluate()
	}
	report := []sample{}
	for _, recorder := range r.recorders {
		recorder.mutex.Lock()
		report = slices.AppendSeq(report, maps.Values(recorder.samples))
		recorder.mutex.Unlock()
	}
	return report
}

func (r *run) evaluate(ctx context.Context, cluster *recorder) error {
	sent := time.Now()
	ttl, err := r.shared.timeToLive(ctx, r.longLease.id)
	if err != nil {
		return err
	}
	response, err := r.shared.Get(ctx, steadyPrefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	// The TTL is rounded down.
	elapsed := time.Duration(longTTL-ttl) * time.Second
	cluster.longest(leaseOverrun, r.longLease.requested, sent, sent.Sub(r.longLease.requested)-elapsed, "a long lease")
	if elapsed > time.Since(r.longLease.requested)+time.Second {
		cluster.count(lostLeases, r.longLease.requested, "a long lease has lost time")
	}
	stored := map[string]int64{}
	for _, kv := range response.Kvs {
		stored[string(kv.Key)] = kv.ModRevision
	}
	for _, c := range r.clients {
		c.evaluate(stored, sent)
	}
	return nil
}
