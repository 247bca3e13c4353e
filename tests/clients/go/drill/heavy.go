package main

import (
	"context"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	heavyLimit = 15 * time.Second
	batchKeys  = 100
	batchValue = 1000
	// The default of --max-request-bytes, less the key and the framing.
	largestValue      = 1536<<10 - 256
	congested    link = 300_000
	slowLinks         = 8
)

// Writes and lists return when they are done. Watchers and slow readers stay until the end of the run.
var workloads = map[string]func(r *run, recorder *recorder, size int){
	"large-puts":   (*run).largePuts,
	"bulk-load":    (*run).bulkLoad,
	"bulk-delete":  (*run).bulkDelete,
	"lists":        (*run).lists,
	"slow-lists":   (*run).slowLists,
	"watchers":     (*run).manyWatchers,
	"slow-fan-out": (*run).slowFanOut,
	"mirror":       (*run).mirror,
	"poll":         (*run).poll,
	"contend":      (*run).contend,
	"new-watches":  (*run).newWatches,
	"ctl-calls":    (*run).ctlCalls,
	// The drill sends these before the first step, and before the last.
	"begin":           (*run).begin,
	"await-transfers": func(r *run, _ *recorder, _ int) { r.transfers.Wait() },
}

// The source of all large values. gzip halves it, whereas a repeated letter would take neither CPU time nor bandwidth.
var filler = func() string {
	random := make([]byte, largestValue/2)
	_, err := rand.NewChaCha8([32]byte{}).Read(random)
	check(err)
	return hex.EncodeToString(random)
}()

var batchValues = func() (values []string) {
	for i := range batchKeys {
		values = append(values, filler[i*batchValue:][:batchValue])
	}
	return values
}()

func concurrently(count int, work func(i int)) {
	var group sync.WaitGroup
	for i := range count {
		group.Go(func() { work(i) })
	}
	group.Wait()
}

func (r *run) bulkWrite(recorder *recorder, send func(context.Context) (int64, error)) bool {
	return recorder.call("write", heavyLimit, func(ctx context.Context) error {
		revision, err := send(ctx)
		if revision != 0 {
			r.bulk.acknowledge(revision)
		}
		return err
	})
}

func (r *run) largeKey(i int) string {
	return fmt.Sprintf("%slarge/%04d", r.bulk.prefix, i)
}

func (r *run) largePuts(recorder *recorder, count int) {
	concurrently(count, func(i int) {
		r.bulkWrite(recorder, func(ctx context.Context) (int64, error) {
			return r.shared.put(ctx, r.largeKey(i), filler[i%4*largestValue/5:], 0)
		})
	})
}

func (r *run) putBatch(ctx context.Context, prefix string) (int64, error) {
	var puts []clientv3.Op
	for i, value := range batchValues {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(prefix, i), value))
	}
	response, err := r.shared.Txn(ctx).Then(puts...).Commit()
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (r *run) bulkLoad(recorder *recorder, keys int) {
	const writers = 4
	concurrently(writers, func(batch int) {
		send := func(ctx context.Context) (int64, error) {
			return r.putBatch(ctx, fmt.Sprint(r.bulk.prefix, batch, "/"))
		}
		for batch*batchKeys < keys && r.bulkWrite(recorder, send) {
			batch += writers
		}
	})
}

func (r *run) bulkDelete(recorder *recorder, _ int) {
	r.bulkWrite(recorder, func(ctx context.Context) (int64, error) {
		response, err := r.shared.Delete(ctx, r.bulk.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV())
		if err != nil || response.Deleted == 0 {
			return 0, err
		}
		return response.Header.Revision, nil
	})
}

func (r *run) lists(recorder *recorder, count int) {
	concurrently(count, func(int) {
		recorder.call("list", heavyLimit, func(ctx context.Context) error {
			_, err := r.shared.Get(ctx, r.bulk.prefix, clientv3.WithPrefix())
			return err
		})
	})
}

// readSlowly measures only a failure, because the link decides how long it takes.
func readSlowly(recorder *recorder, read func() error) {
	sent := time.Now()
	if err := read(); err != nil {
		recorder.fail("read", sent, err)
	}
}

func (r *run) slowLists(recorder *recorder, count int) {
	for i := range count {
		go readSlowly(recorder, func() error {
			// Encoding JSON takes much more CPU time.
			if i == 0 {
				return dialJSON(congested, r.members[0]).download(r.ctx, "kv/range", keyRange(r.bulk.prefix))
			}
			_, err := dialGo(congested, r.members[0]).list(r.ctx, r.bulk.prefix)
			return err
		})
		time.Sleep(retryPause)
	}
}

func (r *run) slowFanOut(recorder *recorder, count int) {
	requests := slices.Repeat([]object{{"create_request": keyRange(r.largeKey(0))}}, (count+slowLinks-1)/slowLinks)
	for range slowLinks {
		go readSlowly(recorder, func() error {
			return dialJSON(congested, r.members[0]).download(r.ctx, "watch", requests...)
		})
	}
	// Creating the watchers is not awaited, because the responses are not decoded.
	time.Sleep(5 * retryPause)
}

func (r *run) manyWatchers(recorder *recorder, count int) {
	end := time.Now().Add(heavyLimit)
	for range r.members {
		via := r.shared.withOwnStreams()
		for i := 0; i < count/len(r.members) && time.Now().Before(end); i++ {
			// Each follows one of the clients with a single endpoint.
			r.watch(recorder, via, r.clients[i%len(r.members)].feed, watchOptions{prevKV: i%2 == 0})
		}
	}
}

// newWatches makes the steady Go clients create further watches until the end of the run. A member without a quorum can
// create one, so a success does not end the client's wait.
func (r *run) newWatches(_ *recorder, _ int) {
	for _, c := range r.clients {
		if _, isGo := c.connections[0].(goConnection); !isGo {
			continue
		}
		r.calls.Go(func() {
			for n := 0; sleep(r.active, time.Second); n++ {
				ctx, cancel := context.WithTimeout(r.ctx, callLimit)
				sent, via := time.Now(), c.connections[n%len(c.connections)].(goConnection)
				if err := via.createWatch(ctx, "unwritten"); err != nil {
					c.fail("new watch", sent, err)
				}
				cancel()
			}
		})
	}
}

// mirror follows a busy and a quiet prefix on one stream, from the start of the run.
func (r *run) mirror(recorder *recorder, kilobytesPerSecond int) {
	via := dialGo(link(kilobytesPerSecond*1000), r.members[0])
	r.watch(recorder, via, r.bulk, watchOptions{from: r.firstRevision + 1, prevKV: true})
	r.watch(r.recorder(recorder.name+"-quiet"), via, r.watched, watchOptions{from: r.firstRevision})
}

func (r *run) poll(recorder *recorder, _ int) {
	r.watch(recorder, dialJSON(unlimited, r.members[0]), r.watched, watchOptions{from: r.firstRevision, polls: true})
}
