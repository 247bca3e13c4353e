package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	heavyLimit = 15 * time.Second
	batchKeys  = 100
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
}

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
	value := strings.Repeat("x", largestValue)
	concurrently(count, func(i int) {
		r.bulkWrite(recorder, func(ctx context.Context) (int64, error) {
			return r.shared.put(ctx, r.largeKey(i), value[i%4*largestValue/5:], 0)
		})
	})
}

func (r *run) putBatch(ctx context.Context, prefix string) (int64, error) {
	var puts []clientv3.Op
	for i := range batchKeys {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(prefix, i), strings.Repeat("x", 1000)))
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

// mirror follows a busy and a quiet prefix on one stream, from the start of the run.
func (r *run) mirror(recorder *recorder, kilobytesPerSecond int) {
	via := dialGo(link(kilobytesPerSecond*1000), r.members[0])
	r.watch(recorder, via, r.bulk, watchOptions{from: r.firstRevision + 1, prevKV: true})
	r.watch(r.recorder(recorder.name+"-quiet"), via, r.watched, watchOptions{from: r.firstRevision})
}

func (r *run) poll(recorder *recorder, _ int) {
	r.watch(recorder, dialJSON(unlimited, r.members[0]), r.watched, watchOptions{from: r.firstRevision, polls: true})
}
