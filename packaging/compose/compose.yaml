# Three nodes on one machine, for development. See docs/operations/kubernetes.md#docker-compose.
name: thetis

x-settings: &settings
  THETIS_ADMIN_LISTEN: 0.0.0.0:9600
  THETIS_PULSAR_LISTEN: 0.0.0.0:6650
  THETIS_PULSAR_HTTP_LISTEN: 0.0.0.0:8080
  THETIS_REGISTRY_LISTEN: 0.0.0.0:8081
  THETIS_CLUSTER_LISTEN: 0.0.0.0:9300
  THETIS_CLUSTER_JOIN: thetis-1:9300,thetis-2:9300,thetis-3:9300
  THETIS_CLUSTER_SECRET_FILE: /run/secrets/cluster

x-node: &node
  image: thetis:0.6.0
  # It comes from `docker load`.
  pull_policy: never
  environment: *settings
  secrets: [cluster]
  restart: unless-stopped
  stop_grace_period: 2m
  # A node sizes its buffers by this limit.
  mem_limit: 1g
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: [CMD, thetis, cluster, status, --admin, "127.0.0.1:9600"]
    interval: 5s
    start_period: 2m

# No login is required, so ports are published on loopback only.
services:
  thetis-1:
    <<: *node
    command:
      - serve
      - --kafka-advertised=thetis-1:9092
      - --kafka-listeners=HOST=PLAINTEXT://0.0.0.0:9094?advertised=127.0.0.1:9092
      - --pulsar-advertised-host=thetis-1
    ports: ["127.0.0.1:9092:9094", "127.0.0.1:9600:9600", "127.0.0.1:8081:8081"]
    volumes: ["data-1:/data"]

  thetis-2:
    <<: *node
    command:
      - serve
      - --kafka-advertised=thetis-2:9092
      - --kafka-listeners=HOST=PLAINTEXT://0.0.0.0:9094?advertised=127.0.0.1:9093
      - --pulsar-advertised-host=thetis-2
    ports: ["127.0.0.1:9093:9094", "127.0.0.1:9601:9600", "127.0.0.1:8082:8081"]
    volumes: ["data-2:/data"]

  thetis-3:
    <<: *node
    command:
      - serve
      - --kafka-advertised=thetis-3:9092
      - --kafka-listeners=HOST=PLAINTEXT://0.0.0.0:9094?advertised=127.0.0.1:9094
      - --pulsar-advertised-host=thetis-3
    ports: ["127.0.0.1:9094:9094", "127.0.0.1:9602:9600", "127.0.0.1:8083:8081"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:

secrets:
  cluster:
    file: cluster.secret
