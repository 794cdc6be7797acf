# Every key of the sample configuration of etcd 3.7.1, with its usual value.
name: 'default'
data-dir: {data-dir}
wal-dir:
listen-peer-urls: {peer}
listen-client-urls: {client}
initial-advertise-peer-urls: {peer}
advertise-client-urls: {client}
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
force-new-cluster: false
strict-reconfig-check: false

snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
max-snapshots: 5
max-wals: 5
auto-compaction-mode: periodic
auto-compaction-retention: "1"

discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
proxy: 'off'
proxy-failure-wait: 5000
proxy-refresh-interval: 30000
proxy-dial-timeout: 1000
proxy-write-timeout: 5000
proxy-read-timeout: 0

cors:
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
  allowed-cn:
  allowed-hostname:
self-signed-cert-validity: 1
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'

enable-pprof: true
log-level: debug
logger: zap
log-outputs: [stderr]
