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

# Changing this does not change the membership: run `instarctl member add` or `member remove` first.
replicas: 3
# Set this to `existing` before you add or replace a member. Members that have data ignore it.
initialClusterState: new
# Members are named NAME-0.NAME.NAMESPACE.svc.DOMAIN. If this is empty, they are named NAME-0.NAME,
# which resolves only in their namespace. Do not change it after the installation.
clusterDomain: cluster.local

# Which zone should have the leader, such as "eu-1a=2,eu-1b=1".
leaderPriority: ""

# Members that serve clients but never vote, in the StatefulSet NAME-replica. Their clients connect
# to NAME-replica-client. Before you lower the count, run `instarctl member remove` for the last pods.
readReplicas:
  count: 0
  # Each pod adds itself to the cluster before it starts. That needs a quorum.
  register: true
  # Variables for that command, such as ETCDCTL_USER if authentication is on.
  registerEnv: []
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []
  affinity: {}

# Every member has a volume: one that loses its data cannot restart until it is added again.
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

# More flags, such as --auto-compaction-retention=1h, and more environment variables.
extraArgs: []
extraEnv: []

service:
  type: ClusterIP
  annotations: {}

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

resources: {}
podLabels: {}
podAnnotations: {}
priorityClassName: ""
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
