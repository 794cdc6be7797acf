# `auto` turns a feature on in a new installation, and leaves it off in one that an earlier chart made.

# The name of the StatefulSet and its headless Service. Clients connect to NAME-client. The default
# is the name of the release.
fullnameOverride: ""

# The image is not in a public registry. Push it to yours, or load it onto the nodes.
image:
  repository: instar
  tag: ""
  # An untagged image means `latest`, which would otherwise be pulled on every start.
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of voters. With autoJoin, `helm upgrade` adds and removes members to match it.
replicas: 3
# Members add and replace themselves, so a lost volume needs no operator: auto, true or false.
# With autoJoin, Helm waits for the chart's Job in an upgrade that removes members, an installation with
# archive.url, and a rollback. A rollback that cannot list the members continues, and removes none.
# With a root password, Helm waits for the Job after each installation and upgrade.
autoJoin: auto
# auto, new or existing. Set `existing` once the cluster runs: members without data then never found
# an empty one. Without autoJoin, you need that before you add or replace a member with `instarctl`.
# `auto` is `new`. With a root password, `helm template` and Argo CD need you to choose.
initialClusterState: auto
# Members are named NAME-0.NAME.NAMESPACE.svc.DOMAIN. If this is empty, they are named NAME-0.NAME,
# which resolves only in their namespace. Do not change it after the installation.
clusterDomain: cluster.local

# Which zone should have the leader, such as "eu-1a=2,eu-1b=1".
leaderPriority: ""

# Members that serve clients but never vote, in the StatefulSet NAME-replica. Their clients connect
# to NAME-replica-client.
readReplicas:
  count: 0
  # Each pod adds itself to the cluster before it starts. That needs a quorum.
  register: true
  # Without auth.rootPassword: variables such as ETCDCTL_USER, wherever the chart runs instarctl.
  registerEnv: []
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  affinity: {}

# How much history to keep: a duration, or a number of revisions with the mode `revision`. 0 keeps
# everything. `auto` is 1h if `helm install` finds no volume of an earlier installation, unless
# extraArgs or extraEnv configure compaction. With `helm template` or Argo CD, it is 0.
compaction:
  mode: periodic
  retention: auto
  # Drop history sooner if it would fill the quota. `auto` is true for an installation that is known to
  # be new, as above, unless its retention is 0.
  early: auto

# With a Secret here, a Job creates the user root and enables authentication. A newline at the end
# of the value is part of the password.
auth:
  rootPassword:
    secretName: ""
    key: password

# Every member has a volume.
persistence:
  size: 8Gi
  # Empty selects the cluster's default class.
  storageClassName: ""

# Each Secret must exist, and have the keys tls.crt, tls.key and ca.crt. All members share it, so
# the certificate must name all of them, and allow both server and client authentication.
tls:
  client:
    # The certificate must also name the client Service. Probes and metrics move to port 2381.
    secretName: ""
    # Clients must present a certificate that ca.crt has signed.
    requireCertificate: true
  peer:
    # Peers always verify each other. Do not turn this on or off after the installation: the peer
    # URLs are part of the membership.
    secretName: ""
    # Without a secretName, the chart makes the Secret NAME-peer-tls: auto, true or false. `helm template`
    # and Argo CD would make another key each time, so there a new cluster needs a secretName, or false.
    generate: auto

# The continuous archive. An empty URL turns it off.
archive:
  # s3://BUCKET/PREFIX
  url: ""
  # Public keys from `instarctl archive keygen`. Without any, set `unencrypted`.
  recipients: []
  unencrypted: false
  retention: 7d
  # A Secret whose keys become variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and
  # for other servers than AWS's, AWS_ENDPOINT_URL.
  secretName: ""
  # Lets members get credentials from the cloud's metadata service instead.
  instanceCredentials: false

# `helm install` first restores an archive or a backup file.
restore:
  fromArchive: false
  # Empty means archive.url. For a copy, name the original's archive here, and another one there.
  archiveURL: ""
  # A Secret whose values are private keys from `instarctl archive keygen`.
  identitySecretName: ""
  # Flags of `instarctl archive export`, such as [--cluster=ID, "--to-time=2030-01-31 14:05"].
  exportArgs: []
  # An existing volume claim, and the path of a file from `instarctl snapshot save` in it.
  backup:
    claimName: ""
    path: ""
    # `snapshot restore --bump-revision`. With 0, the cluster skips all revisions that it can have used.
    bumpRevision: 0

# Objects for the Prometheus Operator, and the labels by which it selects them.
monitoring:
  serviceMonitor: false
  alerts: false
  labels: {}

# More flags, such as --quota-backend-bytes=4294967296, and more environment variables.
extraArgs: []
extraEnv: []

service:
  type: ClusterIP
  annotations: {}

# Lets only members reach the peer port, and anyone the client and metrics ports. Policies add up, so
# turn this off if a policy of your own limits the clients.
networkPolicy:
  enabled: true

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# The chart sets the path and the port of each probe.
startupProbe:
  periodSeconds: 2
  # An hour: a new member answers only once it has received the cluster's data.
  failureThreshold: 1800
livenessProbe:
  periodSeconds: 10
  failureThreshold: 6
readinessProbe:
  periodSeconds: 5

# In a new installation, empty means requests of 250m CPU and 512Mi of memory.
resources: {}
podLabels: {}
podAnnotations: {}
priorityClassName: ""
# An existing service account, such as one that may write to the archive's bucket.
serviceAccountName: ""
nodeSelector: {}
tolerations: []
# By default, the scheduler prefers to spread the members evenly over the zones.
topologySpreadConstraints: []
# By default, the scheduler prefers a different node for each member.
affinity: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
