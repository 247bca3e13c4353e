// Package embed replaces the module go.etcd.io/etcd/server/v3 when Kubernetes' tests are built.
//
// It has no server, so no test can embed upstream etcd instead of starting the binary under test. It has only the
// settings that the launcher passes on, so a test that uses another one fails to compile.
package embed

import (
	"net/url"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// Config has the settings of one member.
type Config struct {
	ListenClientUrls    []url.URL
	AdvertiseClientUrls []url.URL
	// Only CertFile, KeyFile and TrustedCAFile are passed on.
	ClientTLSInfo transport.TLSInfo
	// Zero selects the server's default, for both of these.
	WatchProgressNotifyInterval time.Duration
	QuotaBackendBytes           int64
}
