# shellcheck shell=bash
# Two members lose their disks twice. The first recovery is approved by its code, and the second is done by hand.
start_cluster
is_over() {
  soon has_voters m1 m2 m3
  section 'Check that it is over'
  soon shown 'etcdctl status'
  soon prints blue etcdctl get color
}
once etcdctl put color blue
wait_for_backup

erase 2 3
soon shown 'etcdctl status'
section 'Recover on machines'
for n in 2 3; do shown 'sudo systemctl restart' 10.0.0.$n; done
soon shown 'etcdctl diagnostic'
code=$(grep -oE 'recover-[0-9a-f]+' printed | sed -n 1p)
for n in 1 2 3; do edit="s/CODE/$code/" shown 'echo CODE' 10.0.0.$n; done
is_over
wait_for_backup

erase 2 3
soon prints 'etcdutl recover --config-file=/etc/etcd/etcd.conf.yml' etcdctl diagnostic
on 10.0.0.1 'systemctl stop etcd'
section 'Recover by hand'
answer=y shown 'sudo etcdutl recover' 10.0.0.1
start 1 2 3
is_over
finish_page
