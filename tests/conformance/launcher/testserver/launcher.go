// Package testserver replaces k8s.io/apiserver/pkg/storage/etcd3/testserver, which embeds upstream etcd. It starts
// the first etcd binary on PATH instead.
//
// It compiles only inside that module, where `cargo xtask conformance` puts it. See docs/internals/conformance.md.
package testserver

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

const startTimeout = time.Minute

// The process has a network namespace to itself, and the kernel assigns no ports below 32768. Counting upwards
// therefore gives parallel tests free ports without a race.
const firstPort = 10000

var portsUsed atomic.Int32

func unusedURL() url.URL {
	return url.URL{Scheme: "http", Host: fmt.Sprintf("localhost:%d", firstPort+portsUsed.Add(1))}
}

// NewTestConfig returns the settings of a member without TLS, which a test may change.
func NewTestConfig(testing.TB) *embed.Config {
	client := unusedURL()
	return &embed.Config{ListenClientUrls: []url.URL{client}, AdvertiseClientUrls: []url.URL{client}}
}

// RunEtcd starts a member that runs until the test ends, and returns a client once it serves requests.
func RunEtcd(t testing.TB, config *embed.Config) *kubernetes.Client {
	t.Helper()
	if config == nil {
		config = NewTestConfig(t)
	}
	running := start(t, flags(config, t.TempDir()))
	ctx, cancel := context.WithTimeout(running, startTimeout)
	defer cancel()
	if err := waitForListener(ctx, config.ListenClientUrls[0].Host); err != nil {
		t.Fatalf("etcd does not listen: %v", err)
	}

	tls, err := config.ClientTLSInfo.ClientConfig()
	if err != nil {
		t.Fatalf("cannot load the client's certificates: %v", err)
	}
	endpoints := texts(config.AdvertiseClientUrls)
	client, err := kubernetes.New(clientv3.Config{Endpoints: endpoints, TLS: tls, Logger: zap.NewNop()})
	if err != nil {
		t.Fatalf("cannot create a client: %v", err)
	}
	// A linearizable read waits for the election, and leaves the revision unchanged.
	if _, err := client.KV.Get(ctx, "ready"); err != nil {
		t.Fatalf("etcd does not serve requests: %v", err)
	}

	// The tests expect these wrappers, from which they read the number of requests.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV = storagetesting.NewKVRecorder(client.KV, lists)
	client.Kubernetes = lists
	return client
}

func flags(config *embed.Config, dataDir string) []string {
	peer := unusedURL()
	flags := []string{
		"--data-dir=" + dataDir,
		"--listen-client-urls=" + strings.Join(texts(config.ListenClientUrls), ","),
		"--advertise-client-urls=" + strings.Join(texts(config.AdvertiseClientUrls), ","),
		"--listen-peer-urls=" + peer.String(),
		"--cert-file=" + config.ClientTLSInfo.CertFile,
		"--key-file=" + config.ClientTLSInfo.KeyFile,
		"--trusted-ca-file=" + config.ClientTLSInfo.TrustedCAFile,
		fmt.Sprintf("--quota-backend-bytes=%d", config.QuotaBackendBytes),
		// Kubernetes' own test server has these two settings too.
		"--unsafe-no-fsync",
		"--log-level=error",
	}
	if interval := config.WatchProgressNotifyInterval; interval != 0 {
		flags = append(flags, "--watch-progress-notify-interval="+interval.String())
	}
	return flags
}

func texts(urls []url.URL) []string {
	var texts []string
	for _, address := range urls {
		texts = append(texts, address.String())
	}
	return texts
}

// start returns a context that is cancelled when the member exits. An exit before the test ends fails the test.
func start(t testing.TB, flags []string) context.Context {
	t.Helper()
	member := exec.Command("etcd", flags...)
	member.Stdout, member.Stderr = os.Stdout, os.Stderr
	if err := member.Start(); err != nil {
		t.Fatalf("cannot start etcd: %v", err)
	}
	running, exited := context.WithCancelCause(context.Background())
	go func() { exited(fmt.Errorf("etcd has exited: %v", member.Wait())) }()
	t.Cleanup(func() {
		if err := context.Cause(running); err != nil {
			t.Error(err)
		} else if err := member.Process.Kill(); err != nil {
			t.Errorf("cannot stop etcd: %v", err)
		} else {
			<-running.Done()
		}
	})
	return running
}

// waitForListener keeps the client from dialing too early, after which gRPC would back off for a second.
func waitForListener(ctx context.Context, address string) error {
	for {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			return connection.Close()
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-time.After(10 * time.Millisecond):
		}
	}
}
