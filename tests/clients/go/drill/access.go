package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"path/filepath"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// An ordinary user, so that permissions are checked. It has the password of root.
	appUser  = "app"
	rootUser = "root"
)

var (
	pkiDir       = flag.String("pki", "", "use TLS, with trusted.pem, app.pem and app.key of this directory")
	password     = flag.String("password", "", "log in with this password")
	usesGzip     = flag.Bool("gzip", false, "compress the calls of the Go clients")
	etcdctlPath  = flag.String("etcdctl", "", "the etcdctl binary")
	proxyAddress = flag.String("proxy", "", "the address of a grpc-proxy, which is served without TLS")
	scratchDir   = flag.String("scratch", "", "the directory for snapshots")
)

func tlsFiles() transport.TLSInfo {
	path := func(name string) string { return filepath.Join(*pkiDir, name) }
	return transport.TLSInfo{TrustedCAFile: path("trusted.pem"), CertFile: path("app.pem"), KeyFile: path("app.key")}
}

// tlsFor returns nil if the address is served without TLS.
func tlsFor(address string) *tls.Config {
	if *pkiDir == "" || address == *proxyAddress {
		return nil
	}
	config, err := tlsFiles().ClientConfig()
	check(err)
	return config
}

func urlOf(address string) string {
	if *pkiDir == "" {
		return "http://" + address
	}
	return "https://" + address
}

// addAppUser can be repeated after a failure.
func addAppUser(ctx context.Context, members []string) error {
	root, err := connect(unlimited, rootUser, members...)
	if err != nil {
		return err
	}
	defer root.Close()
	if _, err := root.RoleAdd(ctx, appUser); err != nil && !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
		return err
	}
	if _, err := root.UserAdd(ctx, appUser, *password); err != nil && !errors.Is(err, rpctypes.ErrUserAlreadyExist) {
		return err
	}
	if _, err := root.RoleGrantPermission(ctx, appUser, "a", "z", clientv3.PermissionType(clientv3.PermReadWrite)); err != nil {
		return err
	}
	_, err = root.UserGrantRole(ctx, appUser, appUser)
	return err
}
