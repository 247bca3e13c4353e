package main

import (
	"context"
	"errors"
	"log"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A measure is a count, or a time in milliseconds. Less is better.
type measure string

const (
	failedCalls   measure = "failed-calls"
	rejectedCalls measure = "rejected-calls"
	wrongAnswers  measure = "wrong-answers"
	longestWait   measure = "longest-wait"
	revivedWrites measure = "revived-writes"
	missedEvents  measure = "missed-events"
	eventDelay    measure = "event-delay"
	lostLeases    measure = "lost-leases"
	leaseOverrun  measure = "lease-overrun"
)

var errWrong = errors.New("wrong answer")

type reading struct {
	Value   int64  `json:"value"`
	Example string `json:"example"`
}

// A recorder collects what one client experiences.
type recorder struct {
	name     string
	mutex    sync.Mutex
	readings map[measure]reading
	// When the earliest failed call was sent that no success has followed yet.
	failingSince time.Time
}

func (r *recorder) count(what measure, example string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.readings[what] = reading{r.readings[what].Value + 1, example}
}

func (r *recorder) longest(what measure, duration time.Duration, example string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if duration.Milliseconds() > r.readings[what].Value {
		r.readings[what] = reading{duration.Milliseconds(), example}
	}
}

// isRejection is false for the errors that a slow machine or an election can cause.
func isRejection(err error) bool {
	result, isResponse := status.FromError(err)
	code := result.Code()
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code, isResponse = known.Code(), true
	}
	// Some services, such as that for locks, return these with the code Unknown.
	for _, text := range []string{"deadline exceeded", "timed out", "canceled", "proposal dropped", "leader"} {
		if strings.Contains(err.Error(), text) {
			return false
		}
	}
	return isResponse && code != codes.Unavailable && code != codes.DeadlineExceeded && code != codes.Canceled
}

func (r *recorder) fail(operation string, err error) {
	example := operation + ": " + err.Error()
	log.Println(r.name, example)
	r.count(failedCalls, example)
	if errors.Is(err, errWrong) {
		r.count(wrongAnswers, example)
	} else if isRejection(err) {
		r.count(rejectedCalls, example)
	}
}

// call measures an operation. After a failure, the wait lasts until the next success, so failing quickly is no advantage.
func (r *recorder) call(operation string, limit time.Duration, send func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	since := time.Now()
	err := send(ctx)
	r.mutex.Lock()
	if !r.failingSince.IsZero() && r.failingSince.Before(since) {
		since = r.failingSince
	}
	r.failingSince = time.Time{}
	if err != nil {
		r.failingSince = since
	}
	r.mutex.Unlock()
	r.longest(longestWait, time.Since(since), operation)
	if err != nil {
		r.fail(operation, err)
	}
	return err == nil
}
