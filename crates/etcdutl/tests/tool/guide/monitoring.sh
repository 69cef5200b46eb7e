# shellcheck shell=bash
# A healthy cluster has a client that watches, and then one that writes.
start_cluster
once etcdctl watch app/ --prefix &> /dev/null &
for command in status diagnostic clients; do soon shown "etcdctl $command"; done
while :; do etcdctl put app/mode fast || true; done &> /dev/null &
soon shown 'etcdctl top'
finish_page
