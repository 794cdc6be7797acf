# One member of an Instar cluster. Any flag of `instar --help` can be a key here.
name: ""
data-dir: data
# Relative paths start at this file's folder.
paths-from-config-file: true

listen-client-urls: ""
advertise-client-urls: ""
listen-peer-urls: ""
initial-advertise-peer-urls: ""

# Keep these two the same on all members.
initial-cluster: ""
initial-cluster-token: ""
# Once the cluster runs, set `existing`, so that members without their disks never found an empty one.
initial-cluster-state: new
# A member that has lost its data joins again by itself.
auto-join: true

client-transport-security:
  cert-file: server.crt
  key-file: server.key
  trusted-ca-file: client-ca.crt
  client-cert-auth: true
peer-transport-security:
  cert-file: peer.crt
  key-file: peer.key
  trusted-ca-file: peer-ca.crt
  client-cert-auth: true
  # This CA signs only members, and a host may connect from another address than the one it listens on.
  skip-client-san-verification: true
# A client's user is the name in its certificate.
require-auth: true

# `instarctl limits set` changes these two while the cluster runs. The disk needs three times the quota.
quota-backend-bytes: 2147483648
auto-compaction-retention: 1h
# Drop history sooner if it would fill the quota, and accept writes again once there is room.
early-compaction: true
auto-disarm: true

archive-url: ""
archive-recipient: ""
