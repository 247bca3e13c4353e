package main

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"regexp"
	"sync"
	"time"
)

const (
	callLimit = 2500 * time.Millisecond
	// In seconds.
	abandonedTTL, heldTTL, longTTL = 3, 5, 1200
	// The keys that never change. The drill has written some, and its faults damage those.
	fixedPrefix = "key/"
	// Those of them that no fault damages.
	listedPrefix = fixedPrefix + "more/"
	// The keys of the steady clients.
	steadyPrefix = "steady/"
)

type listing struct {
	revision int64
	values   map[string]string
}

// A connection hides the protocol. Writes return their revision, or 0 if they have changed nothing.
type connection interface {
	put(ctx context.Context, key, value string, lease int64) (int64, error)
	delete(ctx context.Context, key string) (int64, error)
	list(ctx context.Context, prefix string) (listing, error)
	grant(ctx context.Context, ttl int64) (int64, error)
	timeToLive(ctx context.Context, lease int64) (int64, error)
	// keepAlive renews the lease in the background.
	keepAlive(ctx context.Context, lease int64) error
	// lock returns the key whose deletion releases the lock.
	lock(ctx context.Context, name string, lease int64) (string, error)
	watch(ctx context.Context, prefix string, options watchOptions) iter.Seq[watchResponse]
}

type write struct {
	key            string
	sent, returned time.Time
	// 0 if the call has failed.
	revision int64
}

// A client sends calls at a fixed rate, whether or not earlier ones have returned, so both servers get the same calls.
type client struct {
	*recorder
	run *run
	// One for each member that it can reach, so that luck does not decide whether a fault hits its streams.
	connections []connection
	interval    time.Duration
	feed        *feed
	longLease   int64
	heldLocks   []string

	history sync.Mutex
	puts    []write
	// Keys whose lease is never renewed, with the times of the grant.
	expiring []write
}

// The length is prime, so each operation meets each connection.
var operations = []struct {
	name string
	send func(c *client, ctx context.Context, via connection, key string) error
}{
	{"put", (*client).put}, {"get", (*client).get}, {"lease", (*client).abandonLease}, {"put", (*client).put},
	{"get", (*client).get}, {"list", (*client).list}, {"put", (*client).put}, {"get", (*client).get},
	{"lock", (*client).lockAndUnlock}, {"put", (*client).put}, {"time to live", (*client).queryLease},
}

// prepare opens streams of one kind in a row, so that round robin spreads them over all members.
func (c *client) prepare() {
	for _, requireLeader := range []bool{false, true} {
		for _, via := range c.connections {
			c.run.watch(c.recorder, via, c.run.watched, watchOptions{requireLeader: requireLeader, prevKV: requireLeader})
		}
	}
	for _, via := range c.connections {
		check(retry(setupLimit, func(ctx context.Context) error { return c.holdLock(ctx, via) }))
	}
	check(retry(setupLimit, func(ctx context.Context) (err error) {
		c.longLease, err = c.connections[0].grant(ctx, longTTL)
		return err
	}))
}

// holdLock makes four calls. That is no multiple of the number of members, so the next keepalive stream goes elsewhere.
func (c *client) holdLock(ctx context.Context, via connection) error {
	lease, err := via.grant(ctx, heldTTL)
	if err != nil {
		return err
	}
	if err := via.keepAlive(c.run.ctx, lease); err != nil {
		return err
	}
	key, err := via.lock(ctx, fmt.Sprint(c.feed.prefix, "held-", lease), lease)
	if err != nil {
		return err
	}
	c.heldLocks = append(c.heldLocks, key)
	return c.get(ctx, via, key)
}

func (c *client) keepBusy(until context.Context) {
	for n := 0; sleep(until, c.interval); n++ {
		operation, via := operations[n%len(operations)], c.connections[n%len(c.connections)]
		c.run.calls.Go(func() {
			c.call(operation.name, callLimit, func(ctx context.Context) error {
				return operation.send(c, ctx, via, fmt.Sprintf("%s%06d", c.feed.prefix, n))
			})
		})
	}
}

func (c *client) put(ctx context.Context, via connection, key string) error {
	sent := time.Now()
	revision, err := via.put(ctx, key, key, 0)
	if err == nil {
		c.feed.acknowledge(revision)
	}
	c.history.Lock()
	defer c.history.Unlock()
	c.puts = append(c.puts, write{key, sent, time.Now(), revision})
	return err
}

func (c *client) read(ctx context.Context, via connection, prefix string, expected map[string]string) error {
	acknowledged := c.run.watched.revision()
	result, err := via.list(ctx, prefix)
	switch {
	case err != nil:
		return err
	case result.revision < acknowledged:
		return fmt.Errorf("%w: revision %d after %d", errWrong, result.revision, acknowledged)
	case !maps.EqualFunc(result.values, expected, isEqualOrPlanted):
		return fmt.Errorf("%w: %s has changed", errWrong, prefix)
	case !maps.Equal(result.values, expected):
		return fmt.Errorf("%w in %s", errPlanted, prefix)
	}
	return nil
}

// A step replaces the first byte of one of the first three values with a letter for the machine.
var planted = regexp.MustCompile(`^[A-F]alue-00000[0-2]`)

func isEqualOrPlanted(value, expected string) bool {
	return value == expected || planted.MatchString(value) && "v"+value[1:] == expected
}

func (c *client) get(ctx context.Context, via connection, _ string) error {
	const key = fixedPrefix + "000000"
	return c.read(ctx, via, key, map[string]string{key: c.run.fixed[key]})
}

func (c *client) list(ctx context.Context, via connection, _ string) error {
	return c.read(ctx, via, listedPrefix, c.run.listed)
}

// keepScanning reads every page that a fault can damage.
func (c *client) keepScanning(until context.Context) {
	for sleep(until, c.interval) {
		c.run.calls.Go(func() {
			c.call("list", callLimit, func(ctx context.Context) error {
				return c.read(ctx, c.connections[0], fixedPrefix, c.run.fixed)
			})
		})
	}
}

func (c *client) lockAndUnlock(ctx context.Context, via connection, name string) error {
	key, err := via.lock(ctx, name, c.longLease)
	if err != nil {
		return err
	}
	revision, err := via.delete(ctx, key)
	if err != nil {
		return err
	}
	if revision == 0 {
		return fmt.Errorf("%w: the lock had no key", errWrong)
	}
	c.feed.acknowledge(revision)
	return nil
}

// abandonLease puts its key where the watchers see it expire.
func (c *client) abandonLease(ctx context.Context, via connection, key string) error {
	grant := write{key: c.run.watched.prefix + key, sent: time.Now()}
	lease, err := via.grant(ctx, abandonedTTL)
	if err != nil {
		return err
	}
	grant.returned = time.Now()
	if grant.revision, err = via.put(ctx, grant.key, "", lease); err != nil {
		return err
	}
	c.run.newestLease.Store(&grantedLease{lease, grant.sent})
	c.history.Lock()
	defer c.history.Unlock()
	c.expiring = append(c.expiring, grant)
	return nil
}

// queryLease checks the lease that any client was granted last, which a replaced leader does not know.
func (c *client) queryLease(ctx context.Context, via connection, _ string) error {
	lease := c.run.newestLease.Load()
	ttl, err := via.timeToLive(ctx, lease.id)
	if err == nil && ttl < 0 && time.Since(lease.requested) < abandonedTTL*time.Second {
		c.count(lostLeases, time.Now(), "a live lease was reported as expired")
	}
	return err
}

// evaluate compares what the client was promised with the revisions of the keys that exist in the end.
func (c *client) evaluate(stored map[string]int64, listed time.Time) {
	for _, key := range c.heldLocks {
		if stored[key] == 0 {
			c.count(lostLeases, c.run.longLease.requested, "a lock was lost although its lease was being renewed")
		}
	}
	// One client has so few of them that luck would decide whether an election renews one.
	leases := c.run.recorder("short-leases")
	for _, grant := range c.expiring {
		const ttl = abandonedTTL * time.Second
		if stored[grant.key] != 0 {
			leases.longest(leaseOverrun, grant.sent, listed, listed.Sub(grant.returned)-ttl, "a short lease has not expired")
		} else if seen, ok := c.run.watched.deleted.Load(grant.key); ok {
			leases.longest(leaseOverrun, grant.sent, seen.(time.Time), seen.(time.Time).Sub(grant.returned)-ttl, "a short lease")
			if seen.(time.Time).Sub(grant.sent) < ttl {
				c.count(lostLeases, grant.sent, "a lease expired before its TTL")
			}
		}
	}
	for i, put := range c.puts {
		if put.revision != 0 && stored[put.key] != put.revision {
			c.fail("put", put.sent, fmt.Errorf("%w: %s was lost or applied twice", errWrong, put.key))
		}
		for _, later := range c.puts[i:] {
			if later.sent.After(put.returned) && later.revision != 0 && later.revision < stored[put.key] {
				c.count(revivedWrites, put.sent, put.key+" was applied after "+later.key)
				break
			}
		}
	}
}
