# Settings of this member. Apply changes with `systemctl restart etcd`.
# Keys are the names of flags: see etcd(1), or /usr/share/doc/balsa-etcd/docs/flags.md.
#
# As it stands, this is a cluster of one member that serves only this machine. For several members, edit this file BEFORE
# the first start, because the `initial-...` keys count only then. The steps are in
# /usr/share/doc/balsa-etcd/docs/install.md.

name: m1
data-dir: /var/lib/etcd/default

listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380

# All members of a new cluster, by name and peer URL:
#initial-cluster: m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380

# Certificates for URLs with https, from the recipe in /usr/share/doc/balsa-etcd/docs/security.md. The user etcd must be
# able to read the files. Peers need a CA of their own, because the peer port checks no permissions.
#client-transport-security:
#  cert-file: /etc/etcd/m1.pem
#  key-file: /etc/etcd/m1.key
#  trusted-ca-file: /etc/etcd/ca.pem
#  client-cert-auth: true
#peer-transport-security:
#  cert-file: /etc/etcd/m1-peer.pem
#  key-file: /etc/etcd/m1-peer.key
#  trusted-ca-file: /etc/etcd/peer-ca.pem
#  client-cert-auth: true

# Metrics and probes without certificates:
#listen-metrics-urls: http://127.0.0.1:2381

# History grows until it is compacted. Kubernetes compacts by itself; for most other uses:
#auto-compaction-retention: 1h
