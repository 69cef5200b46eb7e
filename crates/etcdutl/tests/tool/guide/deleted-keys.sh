# shellcheck shell=bash
# A client deletes a prefix.
start_cluster
once etcdctl put app/mode fast
once etcdctl put app/size 3
once etcdctl del app/ --prefix
wait_for_backup

once shown 'etcdctl snapshot save'
soon shown 'etcdctl revert app/ --prefix'
answer=y once shown 'etcdctl revert app/ --prefix --rev'
soon shown 'etcdctl get'
finish_page
