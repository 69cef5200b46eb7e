# A cluster of three members on one machine: docker compose -f deploy/compose.yaml up --wait
# It uses no TLS and accepts every client, so its ports are published only on the loopback interface.
name: balsa

x-member: &member
  image: ${BALSA_IMAGE:-balsa:0.3.0}
  # This user owns /var/lib/etcd in the image, and therefore a new volume.
  user: "65532:65532"
  read_only: true
  # CPU profiles (--enable-pprof) need a directory for temporary files.
  tmpfs: ["/tmp:size=256m"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 1m
  logging:
    driver: local # rotates its files, unlike the default driver
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s
    timeout: 10s
    retries: 3
    start_period: 1m

x-environment: &environment
  ETCD_DATA_DIR: /var/lib/etcd/data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
  # Members that have lost their volumes wait, instead of founding an empty cluster.
  ETCD_AUTO_BOOTSTRAP: "true"
  ETCD_AUTO_COMPACTION_RETENTION: 1h
  ETCD_AUTO_REPAIR: "true"
  ETCD_PREFIX_QUOTA: /registry/**/=25%

services:
  etcd-1:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: etcd-1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-1:2380
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["etcd-1:/var/lib/etcd"]

  etcd-2:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: etcd-2
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["etcd-2:/var/lib/etcd"]

  etcd-3:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: etcd-3
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["etcd-3:/var/lib/etcd"]

volumes:
  etcd-1:
  etcd-2:
  etcd-3:
