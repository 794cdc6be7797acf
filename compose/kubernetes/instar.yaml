# Three members in a StatefulSet: kubectl apply --filename instar.yaml
#
# The image is not in a public registry. Load it onto the nodes (`kind load docker-image instar`),
# or push it to your own registry and set its name below.
#
# Generated from compose/helm/instar by `INSTAR_WRITE_DOCS=1 cargo xtask manifests`.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: instar
  labels: {app: "instar"}
spec:
  podSelector:
    matchExpressions: [{"key":"app","operator":"In","values":["instar","instar-replica"]}]
  policyTypes: [Ingress]
  ingress:
    # Whoever reaches the peer port without TLS can read and write everything.
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchExpressions: [{"key":"app","operator":"In","values":["instar","instar-replica"]}]
    - ports: [{port: 2379}, {port: 2381}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: instar
  labels: {app: "instar"}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: "instar"}
---
apiVersion: v1
kind: Service
metadata:
  name: instar
  labels: {app: "instar"}
spec:
  # Members must resolve each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: "instar"}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: instar-client
  labels: {app: "instar"}
spec:
  type: ClusterIP
  selector: {app: "instar"}
  ports:
    - {name: client, port: 2379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: instar
  labels: {app: "instar"}
  # What the next upgrade must know about the installation.
  annotations:
    instar/production-defaults: "true"
    instar/keeps-history: "true"
spec:
  serviceName: instar
  replicas: 3
  # Start all pods at once: none becomes ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: "instar"}
  template:
    metadata:
      labels:
        app: "instar"
      annotations:
        prometheus.io/port: "2379"
        prometheus.io/scrape: "true"
    spec:
      terminationGracePeriodSeconds: 30
      # A Service whose name starts with "etcd" would add variables that look like settings.
      enableServiceLinks: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: "instar"}
      securityContext:
        fsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: "instar"}
      initContainers:
        - name: prepare
          image: instar
          imagePullPolicy: IfNotPresent
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          command: [/bin/sh, -euo, pipefail, -c]
          args:
            - |
              # Runs once in each new pod, before its member starts.
              data=/var/lib/instar/data
              # With authentication on, a member without a peer certificate cannot add or replace itself.
              lacks_credentials() {
                [ ! -f $data/member/identity ] && [ "$PEER_TLS" != true ] && [ -n "${ETCDCTL_USER:-}" ] &&
                  case $(instarctl auth status 2>&1) in *"Status: true"*) true ;; *) false ;; esac
              }
              if [ -f $data/member/identity ] && [ "$AUTO_JOIN" != true ]; then exit 0; fi
              if [ ! -f $data/member/identity ] && [ "$REGISTER" != true ]; then
                # If all members started without data, they would found an empty cluster.
                while [ "${FOUNDED:-}" = true ] && ! answer=$(instarctl member list 2>&1); do
                  case $answer in *"authentication failed"*) break ;; esac
                  echo "$POD has no data, and waits for a quorum. If a majority of the volumes is lost, recover"
                  echo "from a survivor, or uninstall and restore: see docs/kubernetes.md."
                  sleep 5
                done
                if [ "${IS_VOTER:-}" != true ] || ! lacks_credentials; then exit 0; fi
              fi
              if [ "$AUTO_JOIN" = true ] && lacks_credentials; then
                old=$(instarctl member list | awk -F ', ' -v url="$PEER_URL" '$4 == url { print $1 }')
                if [ -n "$old" ]; then instarctl member remove "$old"; fi
              fi
              if ! members=$(instarctl member list); then
                # A member with data must be able to start without a quorum. A new replica cannot.
                test -f $data/member/identity
                exit
              fi
              case $members in *", $POD, "* | *" $PEER_URL,"*) exit 0 ;; esac
              # The server sets old files aside itself, and only if this cluster has their data.
              if [ "$REGISTER" = true ]; then
                instarctl member add "$POD" --replica --peer-urls="$PEER_URL"
              elif [ "${IS_VOTER:-}" = true ]; then
                instarctl member add "$POD" --peer-urls="$PEER_URL"
              fi
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: PEER_URL, value: "http://$(POD).instar:2380"}
            - {name: AUTO_JOIN, value: "true"}
            - {name: REGISTER, value: "false"}
            - {name: PEER_TLS, value: "false"}
            - {name: IS_VOTER, value: "true"}
            - name: ETCDCTL_ENDPOINTS
              value: http://instar-client:2379
          volumeMounts:
            - {name: data, mountPath: /var/lib/instar}
      containers:
        - name: instar
          image: instar
          imagePullPolicy: IfNotPresent
          env:
            - name: ETCD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Kubernetes copies this label from the node, by default since 1.35. Empty means no zone.
            - name: ETCD_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
          # `instarctl doctor` checks the disk of its working directory.
          workingDir: /var/lib/instar
          command:
            - /bin/sh
            - -c
            - |
              # Starts the server. The file is how one pod gets --force-new-cluster, and only once.
              if rm force-new-cluster 2>/dev/null; then set -- "$@" --force-new-cluster; fi
              exec /usr/local/bin/instar "$@"
            - instar
          args:
            - --data-dir=/var/lib/instar/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(ETCD_NAME).instar:2379
            - --initial-advertise-peer-urls=http://$(ETCD_NAME).instar:2380
            - --initial-cluster=instar-0=http://instar-0.instar:2380,instar-1=http://instar-1.instar:2380,instar-2=http://instar-2.instar:2380
            - --initial-cluster-token=instar
            - --initial-cluster-state=new
            - --auto-join
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
          startupProbe:
            httpGet: {path: /livez, port: client}
            failureThreshold: 1800
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /livez, port: client}
            failureThreshold: 6
            periodSeconds: 10
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/instar}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi
