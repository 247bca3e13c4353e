#!/bin/sh
# Prepares the new network, PID and mount namespaces of one test, and runs it: isolate.sh [--default-route] COMMAND...
set -eu

ip link set lo up

# TestEtcdPeerLocalAddr finds an address other than 127.0.0.1 by looking up the route to 8.8.8.8. Nothing leaves the namespace.
ip address add 192.0.2.1/32 dev lo
ip route add 8.8.8.8/32 dev lo src 192.0.2.1

# Kubernetes' API server takes its own address from the interface of the default route. The loopback interface is
# the only one here, so this route cannot lead outside the namespace either.
if [ "$1" = --default-route ]; then
    ip route add default dev lo src 192.0.2.1
    shift
fi

# gRPC-Go requests a TXT record before it connects. The tests of the gateway time out unless that fails at once.
if [ -e /etc/resolv.conf ]; then
    echo 'nameserver 127.0.0.1' >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
fi

# No `exec`: as process 1, this shell reaps orphans, and its exit ends whatever the test has left running.
"$@" || exit
