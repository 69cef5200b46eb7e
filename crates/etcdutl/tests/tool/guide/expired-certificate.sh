# shellcheck shell=bash
# The members restart with expired peer certificates.
start_cluster
for n in 1 2 3; do
  openssl x509 -x509toreq -copy_extensions copy -in cluster/m$n/peer.pem -key cluster/m$n/peer.key |
    openssl x509 -req -copy_extensions copy -days 0 -CA cluster/ca/peer-ca.pem -CAkey cluster/ca/peer-ca.key \
      -out hosts/10.0.0.$n/etc/etcd/peer.pem
done
expiry=$(date +%s)
soon eval '[ "$(date +%s)" -gt $expiry ]'
start 1 2 3

soon shown 'etcdctl diagnostic'
once shown 'etcdutl init'
follow
soon shown 'etcdctl status'
finish_page
