# Takes the branches of the templates that the defaults do not, for `cargo xtask manifests`.
fullnameOverride: store
image: {repository: registry.example/instar, tag: "0.8.0"}
imagePullSecrets: [{name: registry}]
replicas: 5
initialClusterState: existing
leaderPriority: east=2,west=1
readReplicas:
  count: 2
  registerEnv: [{name: ETCDCTL_USER, valueFrom: {secretKeyRef: {name: store-root, key: user}}}]
  nodeSelector: {site: far}
persistence: {size: 20Gi, storageClassName: fast}
tls:
  client: {secretName: store-client}
  peer: {secretName: store-peer}
archive:
  url: s3://backups/store
  recipients: [age1first, age1second]
  secretName: store-s3
  instanceCredentials: true
compaction: {mode: revision, retention: 1000000}
auth:
  rootPassword: {secretName: store-root}
monitoring: {serviceMonitor: true, alerts: true, labels: {release: prometheus}}
extraArgs:
  - --quota-backend-bytes=4294967296
extraEnv: [{name: ETCD_LOG_LEVEL, value: warn}, {name: ETCD_ZONE, value: east}]
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
podDisruptionBudget: {maxUnavailable: 2}
resources: {requests: {cpu: 500m, memory: 1Gi}}
podLabels: {team: platform}
podAnnotations: {example.com/owner: platform}
serviceAccountName: store
priorityClassName: system-cluster-critical
nodeSelector: {disk: ssd}
tolerations: [{key: dedicated, operator: Exists}]
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {app: store}}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {matchLabels: {app: store}}
