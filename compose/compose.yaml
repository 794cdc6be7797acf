# Three members, named as in docs/tutorial.md:
#
#   docker compose up --detach
#   docker compose --profile monitoring up --detach     # and Prometheus on :9090, Grafana on :3000
#
# The cluster has neither TLS nor authentication, so its ports are published only on loopback.
#
# To turn on the continuous archive (docs/archive.md), set these first:
#
#   INSTAR_ARCHIVE_URL=file:///var/lib/instar-archive   # a volume; or s3://…, with the AWS_ variables
#   INSTAR_ARCHIVE_RECIPIENT=age1…

name: instar

x-member: &member
  image: ${INSTAR_IMAGE:-instar}
  restart: unless-stopped
  stop_grace_period: 30s
  networks: [cluster]
  # Each connection needs a file descriptor. If podman cannot raise limits, use the value of `ulimit
  # -Hn`.
  ulimits:
    nofile: ${INSTAR_OPEN_FILES:-65536}
    nproc: 4096
  # Repeats the image's health check, because OCI images, which podman builds, do not carry one.
  healthcheck:
    test: ["CMD", "/usr/local/bin/instarctl", "endpoint", "health", "--command-timeout=2s"]
    interval: 5s
    timeout: 3s
    start_period: 20s
    retries: 3

x-environment: &environment
  ETCD_DATA_DIR: /var/lib/instar/data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  ETCD_INITIAL_CLUSTER_TOKEN: instar-compose
  # Keeps a web page from reaching the published ports by DNS rebinding.
  ETCD_HOST_WHITELIST: localhost,127.0.0.1,etcd1,etcd2,etcd3
  # A member that has lost its volume rejoins by itself (docs/operations.md).
  ETCD_AUTO_JOIN: "true"
  ETCD_ARCHIVE_URL: ${INSTAR_ARCHIVE_URL:-}
  ETCD_ARCHIVE_RECIPIENT: ${INSTAR_ARCHIVE_RECIPIENT:-}
  # Without a value, each is passed on if it is set.
  AWS_ACCESS_KEY_ID:
  AWS_SECRET_ACCESS_KEY:
  AWS_REGION:
  AWS_ENDPOINT_URL:
  AWS_ALLOW_HTTP:

services:
  etcd1:
    <<: *member
    # Only this service builds the image: three concurrent builds of one tag would conflict.
    build:
      context: ..
      args:
        INSTAR_GIT_SHA: ${INSTAR_GIT_SHA:-}
    container_name: etcd1
    hostname: etcd1
    environment:
      <<: *environment
      ETCD_NAME: etcd1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd1:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["etcd1:/var/lib/instar", "archive:/var/lib/instar-archive"]

  etcd2:
    <<: *member
    container_name: etcd2
    hostname: etcd2
    environment:
      <<: *environment
      ETCD_NAME: etcd2
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["etcd2:/var/lib/instar", "archive:/var/lib/instar-archive"]

  etcd3:
    <<: *member
    container_name: etcd3
    hostname: etcd3
    environment:
      <<: *environment
      ETCD_NAME: etcd3
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["etcd3:/var/lib/instar", "archive:/var/lib/instar-archive"]

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    profiles: [monitoring]
    restart: unless-stopped
    networks: [cluster]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus

  grafana:
    image: docker.io/grafana/grafana:12.1.0
    profiles: [monitoring]
    restart: unless-stopped
    networks: [cluster]
    depends_on: [prometheus]
    environment:
      # Anyone who can reach this port can view the dashboards.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/instar.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro

networks:
  cluster:

volumes:
  archive:
  etcd1:
  etcd2:
  etcd3:
  prometheus:
