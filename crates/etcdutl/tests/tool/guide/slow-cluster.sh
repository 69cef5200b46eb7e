# shellcheck shell=bash
# One client keeps rewriting a key.
start_cluster
while :; do etcdctl put cache/index value || true; done &> /dev/null &
writer=$!

soon shown 'etcdctl top'
kill $writer
soon shown 'etcdctl diagnostic'
finish_page
