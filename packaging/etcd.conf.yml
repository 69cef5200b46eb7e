# Settings of this member. Apply changes with `systemctl restart etcd`.
# Keys are the names of flags: see etcd(1), or /usr/share/doc/balsa-etcd/docs/flags.md.
#
# As it stands, this is a cluster of one member that serves only this machine. For several members with TLS, replace this file
# BEFORE the first start with the files of `etcdutl init`. The steps are in /usr/share/doc/balsa-etcd/docs/machines.md.

name: m1
data-dir: /var/lib/etcd/default

listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380

# No empty cluster is founded beside the data of an earlier one.
auto-bootstrap: true
# A damaged database is replaced by a copy from another member, once there is one.
auto-repair: true

# Metrics and probes without certificates:
#listen-metrics-urls: http://127.0.0.1:2381

# Earlier values of keys are kept for an hour. Without this, they fill the database.
auto-compaction-mode: periodic
auto-compaction-retention: 1h
# Recommended, so that no namespace of Kubernetes can fill the database:
#prefix-quota: ["/registry/**/=25%"]
