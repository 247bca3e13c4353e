# TestEtcdExampleConfig starts a member from etcd.conf.yml.sample, which is in none of etcd's Go modules.
# Both servers get this file instead.
name: default
data-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
initial-cluster:
initial-cluster-state: new
client-transport-security:
  cert-file:
  client-cert-auth: false
log-level: debug
log-outputs: [stderr]
auto-compaction-mode: periodic
auto-compaction-retention: "1"
