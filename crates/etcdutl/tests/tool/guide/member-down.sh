# shellcheck shell=bash
# m3 stops, then loses its disk, and then its machine.
start_cluster
is_over() {
  soon has_voters "$@"
  section 'Check that it is over'
  soon shown 'etcdctl status'
}

on 10.0.0.3 'systemctl stop etcd'
soon shown 'etcdctl status'
shown 'sudo systemctl restart' 10.0.0.3
is_over m1 m2 m3

old_id=$(once etcdctl member list | grep m3 | cut -d, -f1)
section 'On the same machine'
shown 'sudo mv' 10.0.0.3
soon eval "etcdctl member list | grep m3 | grep -v $old_id"
is_over m1 m2 m3

erase 3
section 'On a new machine'
once shown 'etcdutl init'
follow
. cluster/admin/env
is_over m1 m2 m4
finish_page
