# shellcheck shell=bash
# The history of one key fills the database.
start_cluster 'quota-backend-bytes: 16000000'
head -c 200000 /dev/zero | tr '\0' x > value
until prints 'database space exceeded' etcdctl put cache/index < value; do :; done

soon shown 'etcdctl diagnostic'
once shown 'etcdctl snapshot save'
once shown 'etcdctl del'
once shown 'etcdctl compact'
soon shown 'etcdctl status'
soon shown 'etcdctl put'
finish_page
