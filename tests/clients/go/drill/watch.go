package main

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// A feed is a prefix, and when each of its revisions was acknowledged.
type feed struct {
	prefix       string
	mutex        sync.Mutex
	acknowledged map[int64]time.Time
	newest       int64
	// When a watcher first saw each key being deleted.
	deleted sync.Map
}

func newFeed(prefix string) *feed {
	return &feed{prefix: prefix, acknowledged: map[int64]time.Time{}}
}

func (f *feed) acknowledge(revision int64) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	f.acknowledged[revision], f.newest = time.Now(), max(f.newest, revision)
}

func (f *feed) revision() int64 {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	return f.newest
}

type watchOptions struct {
	// The first revision, or 0 for the next one.
	from          int64
	requireLeader bool
	prevKV        bool
	// The watcher reconnects after each response, and resumes behind the revision in its header.
	polls bool
}

type event struct {
	key      string
	revision int64
	isDelete bool
}

type watchResponse struct {
	revision  int64
	compacted int64
	events    []event
}

// A watcher resumes whenever its stream fails.
type watcher struct {
	watchOptions
	feed     *feed
	recorder *recorder
	opened   time.Time
	// The feed's mutex guards the rest, and `from`.
	next      int64
	arrived   map[int64]time.Time
	compacted int64
}

// watch returns once the watcher is created, or after the limit of a call.
func (r *run) watch(recorder *recorder, via connection, feed *feed, options watchOptions) {
	w := &watcher{watchOptions: options, feed: feed, recorder: recorder, opened: time.Now()}
	w.next, w.arrived = options.from, map[int64]time.Time{}
	r.watchers = append(r.watchers, w)
	creation, created := context.WithTimeout(r.ctx, callLimit)
	go func() {
		defer created()
		for more := true; more; more = sleep(r.ctx, retryPause) {
			options.from = w.next
			ctx, cancel := context.WithCancel(r.ctx)
			for response := range via.watch(ctx, feed.prefix, options) {
				created()
				if !w.receive(response) {
					break
				}
			}
			cancel()
		}
	}()
	<-creation.Done()
}

// receive returns whether to stay on the stream.
func (w *watcher) receive(response watchResponse) bool {
	w.feed.mutex.Lock()
	defer w.feed.mutex.Unlock()
	if w.next == 0 && response.revision > 0 {
		w.from, w.next = response.revision+1, response.revision+1
	}
	// The first events can be older than the header of the response to the creation.
	if len(w.arrived) > 0 && len(response.events) > 0 && response.events[0].revision < w.next {
		w.recorder.fail("watch", time.Now(), fmt.Errorf("%w: revision %d is out of order", errWrong, response.events[0].revision))
	}
	for _, event := range response.events {
		w.arrived[event.revision], w.next = time.Now(), event.revision+1
		if event.isDelete {
			w.feed.deleted.LoadOrStore(event.key, time.Now())
		}
	}
	if response.compacted > 0 {
		w.compacted, w.next = response.compacted, response.compacted
		return false
	}
	if w.polls && len(response.events) > 0 {
		w.next = response.revision + 1
		return false
	}
	return true
}

func (w *watcher) isBehind() bool {
	w.feed.mutex.Lock()
	defer w.feed.mutex.Unlock()
	return w.next <= w.feed.newest
}

// evaluate counts an event as missed if the watcher has passed it, and as delayed until now if it may still come.
func (w *watcher) evaluate() {
	w.feed.mutex.Lock()
	defer w.feed.mutex.Unlock()
	for revision, acknowledged := range w.feed.acknowledged {
		example := fmt.Sprintf("revision %d of %s", revision, w.feed.prefix)
		due := acknowledged
		if due.Before(w.opened) {
			due = w.opened
		}
		arrived, ok := w.arrived[revision]
		switch {
		case revision < w.from:
		case ok:
			w.recorder.wait(eventDelay, due, arrived, example)
		case revision < w.compacted:
			w.recorder.count(missedEvents, due, example+" was compacted")
		case revision < w.next:
			w.recorder.count(missedEvents, due, example+" was skipped")
		default:
			w.recorder.wait(eventDelay, due, time.Now(), example+" has not arrived")
		}
	}
}
