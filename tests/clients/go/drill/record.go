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
	plantedValues measure = "planted-values"
	longestWait   measure = "longest-wait"
	revivedWrites measure = "revived-writes"
	missedEvents  measure = "missed-events"
	eventDelay    measure = "event-delay"
	lostLeases    measure = "lost-leases"
	leaseOverrun  measure = "lease-overrun"

	failedTransfers measure = "failed-transfers"
	transferTime    measure = "transfer-time"
)

var errWrong = errors.New("wrong answer")

// errPlanted is a wrong answer that consists of nothing but a value that a step has changed on disk.
var errPlanted = errors.New("planted value")

// A period has the Unix times, in seconds, by which the drill decides whether an exemption applies.
type period struct {
	Began int64 `json:"began"`
	Ended int64 `json:"ended"`
}

type sample struct {
	period
	Client  string  `json:"client"`
	Measure measure `json:"measure"`
	Value   int64   `json:"value"`
	Example string  `json:"example"`
}

// Measurements with the same key are merged into one sample.
type sampleKey struct {
	period
	what measure
	// Counts are kept apart by their error.
	example string
}

// A recorder collects what one client experiences.
type recorder struct {
	name    string
	mutex   sync.Mutex
	samples map[sampleKey]sample
	// When the earliest failed call was sent that no success has followed yet.
	failingSince time.Time
}

// count records something that has happened between since and now.
func (r *recorder) count(what measure, since time.Time, example string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	key := sampleKey{period{since.Unix(), time.Now().Unix()}, what, example}
	r.samples[key] = sample{key.period, r.name, what, r.samples[key].Value + 1, example}
}

// longest records a duration that has accrued between began and ended.
func (r *recorder) longest(what measure, began, ended time.Time, duration time.Duration, example string) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	key := sampleKey{period: period{began.Unix(), ended.Unix()}, what: what}
	if duration.Milliseconds() > r.samples[key].Value {
		r.samples[key] = sample{key.period, r.name, what, duration.Milliseconds(), example}
	}
}

func (r *recorder) wait(what measure, began, ended time.Time, example string) {
	r.longest(what, began, ended, ended.Sub(began), example)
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

func (r *recorder) fail(operation string, sent time.Time, err error) {
	example := operation + ": " + err.Error()
	log.Println(r.name, example)
	r.count(failedCalls, sent, example)
	if errors.Is(err, errWrong) {
		r.count(wrongAnswers, sent, example)
	} else if errors.Is(err, errPlanted) {
		r.count(plantedValues, sent, example)
	} else if isRejection(err) {
		r.count(rejectedCalls, sent, example)
	}
}

// call measures an operation. After a failure, the wait lasts until the next success, so failing quickly is no advantage.
func (r *recorder) call(operation string, limit time.Duration, send func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	sent := time.Now()
	since := sent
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
	r.wait(longestWait, since, time.Now(), operation)
	if err != nil {
		r.fail(operation, sent, err)
	}
	return err == nil
}
