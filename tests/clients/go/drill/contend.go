package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const holdTime = 150 * time.Millisecond

// A contendedLock is held under leases that outlast the run, so two holders are always a wrong answer.
type contendedLock struct {
	via     goConnection
	holders atomic.Int32
}

func (r *run) contend(recorder *recorder, count int) {
	lock := &contendedLock{via: dialGo(unlimited, r.members...)}
	name := fmt.Sprint("contended/", time.Now().UnixNano())
	for range count {
		r.calls.Go(func() {
			for sleep(r.active, holdTime) {
				lock.takeTurn(r.active, recorder, name)
			}
		})
	}
}

// takeTurn uses a new lease, so that a delayed request of an earlier turn cannot release the lock.
func (l *contendedLock) takeTurn(active context.Context, recorder *recorder, name string) {
	var lease int64
	recorder.call("lock", callLimit, func(ctx context.Context) (err error) {
		if lease, err = l.via.grant(ctx, longTTL); err != nil {
			return err
		}
		// After a failure, the Go client unlocks without a deadline.
		locked := make(chan error, 1)
		go func() {
			_, err := l.via.lock(ctx, name, lease)
			locked <- err
		}()
		select {
		case err = <-locked:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
		return l.hold()
	})
	release := func(ctx context.Context) error {
		_, err := l.via.Revoke(ctx, clientv3.LeaseID(lease))
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return nil
		}
		return err
	}
	for more := lease != 0; more; {
		more = !recorder.call("unlock", callLimit, release) && sleep(active, holdTime)
	}
}

func (l *contendedLock) hold() error {
	defer l.holders.Add(-1)
	if l.holders.Add(1) > 1 {
		return fmt.Errorf("%w: the lock has two holders", errWrong)
	}
	time.Sleep(holdTime)
	return nil
}
