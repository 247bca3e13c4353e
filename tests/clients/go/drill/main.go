// The clients of `cargo xtask drill --compare`. See docs/internals/drills.md.
//
// The arguments are the members' addresses. Each line of the input names a workload, its size, and the addresses that a
// transfer may use. The program prints an empty line whenever it is ready for the next one, and its measurements as JSON once
// the input is closed. With -wire, it is instead the network between the clients and the members.
//
// Reading order: run.go and steady.go (what always runs), heavy.go, contend.go and transfers.go (the workloads), record.go and
// watch.go (what is measured), access.go, grpc.go, json.go, etcdctl.go and network.go (how requests are sent), and wire.go.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"
)

const (
	setupLimit = 60 * time.Second
	retryPause = 100 * time.Millisecond
)

func main() {
	log.SetFlags(log.Lmicroseconds)
	isWire := flag.Bool("wire", false, "carry packets instead of running clients")
	flag.Parse()
	if *isWire {
		runWire()
		return
	}
	run := start(flag.Args())
	for {
		fmt.Println()
		var name, endpoints string
		var size int
		_, err := fmt.Scanln(&name, &size, &endpoints)
		if err == io.EOF {
			break
		}
		if err != nil || workloads[name] == nil && transfers[name] == nil {
			log.Fatalf("invalid workload %q: %v", name, err)
		}
		log.Println("starting", name, size)
		if transfers[name] != nil {
			run.startTransfers(name, size, strings.Split(endpoints, ","))
		} else {
			workloads[name](run, run.recorder(name), size)
		}
	}
	check(json.NewEncoder(os.Stdout).Encode(run.finish()))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// sleep returns false if the context is cancelled first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}

// retry repeats a call that is not measured, until it succeeds or the limit has passed.
func retry(limit time.Duration, call func(context.Context) error) error {
	for end := time.Now().Add(limit); ; time.Sleep(retryPause) {
		ctx, cancel := context.WithTimeout(context.Background(), callLimit)
		err := call(ctx)
		cancel()
		if err == nil || time.Now().After(end) {
			return err
		}
	}
}
