// Creates keys and watches them until SIGTERM, and records what it sees, so that a test can compare that with the store.
//
//	ledger etcd OUTPUT CERTIFICATES ENDPOINTS_FILE
//	ledger kubernetes OUTPUT URL CA_FILE TOKEN
//
// It appends lines to these files in the directory OUTPUT:
//
//	acknowledged  "REVISION KEY" for each successful write
//	events        "REVISION KEY" for each event. After a relist, the file starts again with the listed keys.
//	relists       the revision from which the watch could not resume
//
// Before it exits, it waits for the event of its last write. The files can therefore span several runs.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	pause        = 250 * time.Millisecond
	writeTimeout = 5 * time.Second
)

var errCompacted = errors.New("the revision has been compacted")

type entry struct {
	revision int64
	key      string
}

type store interface {
	create(ctx context.Context, key string) (revision int64, err error)
	list(ctx context.Context) (entries []entry, revision int64, err error)
	// watch reports the events after a revision, until it fails.
	watch(ctx context.Context, after int64, report func(entry)) error
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func appendTo(name string) *os.File {
	return must(os.OpenFile(os.Args[2]+"/"+name, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644))
}

func list(from store) ([]entry, int64) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		entries, revision, err := from.list(ctx)
		cancel()
		if err == nil {
			slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.revision, b.revision) })
			return entries, revision
		}
		log.Print("list failed: ", err)
		time.Sleep(pause)
	}
}

func follow(from store, seen *atomic.Int64) {
	events, relists := appendTo("events"), appendTo("relists")
	record := func(event entry) {
		must(fmt.Fprintln(events, event.revision, event.key))
		seen.Store(event.revision)
	}
	for {
		err := from.watch(context.Background(), seen.Load(), record)
		log.Print("watch failed: ", err)
		if errors.Is(err, errCompacted) {
			must(fmt.Fprintln(relists, seen.Load()))
			entries, revision := list(from)
			check(events.Truncate(0))
			for _, listed := range entries {
				record(listed)
			}
			seen.Store(revision)
		}
		time.Sleep(pause)
	}
}

// write returns the revision of its last write. That one has succeeded, so that no write is left pending.
func write(running context.Context, to store) int64 {
	acknowledged := appendTo("acknowledged")
	for ; ; time.Sleep(pause) {
		key := fmt.Sprint("k", time.Now().UnixNano())
		ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
		revision, err := to.create(ctx, key)
		cancel()
		if err != nil {
			log.Print("write failed: ", err)
			continue
		}
		must(fmt.Fprintln(acknowledged, revision, key))
		if running.Err() != nil {
			return revision
		}
	}
}

func main() {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var target store
	switch args := os.Args; {
	case len(args) == 5 && args[1] == "etcd":
		target = connectToEtcd(args[3], args[4])
	case len(args) == 6 && args[1] == "kubernetes":
		target = connectToKubernetes(args[3], args[4], args[5])
	default:
		log.Fatal("usage: ledger etcd OUTPUT CERTIFICATES ENDPOINTS_FILE | ledger kubernetes OUTPUT URL CA_FILE TOKEN")
	}
	var seen atomic.Int64
	_, revision := list(target)
	seen.Store(revision)
	go follow(target, &seen)
	for last := write(running, target); seen.Load() < last; {
		time.Sleep(pause)
	}
}
