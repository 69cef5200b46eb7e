# shellcheck shell=bash
# A client changes one key, and creates another.
start_cluster
once etcdctl put app/mode fast
once etcdctl put app/mode slow
once etcdctl put app/debug on

soon shown 'etcdctl revert app/ --prefix'
once shown 'etcdctl revert app/ --prefix --rev'
wait_for_backup
soon shown 'etcdctl revert app/ --prefix --since'
finish_page
