# shellcheck shell=bash
# First the database of m3 is damaged. Then that of a single member is.
start_cluster
damage() { # NUMBER
  on "10.0.0.$1" "systemctl stop etcd; dd if=/dev/zero of=/var/lib/etcd/m$1/member/snap/db bs=4096 count=2 conv=notrunc"
}
once etcdctl put color blue
wait_for_backup

damage 3
start 3
soon shown 'etcdctl diagnostic'
section 'Check that it is over'
soon shown 'etcdctl endpoint hashkv'
soon prints blue etcdctl get color

erase 1 2 3
rm -r cluster /mnt/backup/*
size=1 start_cluster
once etcdctl put color blue
wait_for_backup
damage 1
start 1
soon grep -F 'this member cannot use its data, and waits' hosts/10.0.0.1/etcd.log
section 'On a machine'
shown 'sudo systemctl stop' 10.0.0.1
answer=y shown 'sudo etcdutl salvage --config-file=/etc/etcd/etcd.conf.yml --in-place' 10.0.0.1
soon prints blue etcdctl get color
finish_page
