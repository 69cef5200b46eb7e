# shellcheck shell=bash
# All members lose their disks. The cluster is restored by a code, then from the backup by hand, and then from a snapshot.
start_cluster
is_over() {
  soon has_voters m1 m2 m3
  section 'Check that it is over'
  soon shown 'etcdctl status'
  soon shown 'etcdctl get'
}
restore_by_hand() { # BEGINNING
  local n
  section 'Restore by hand'
  for n in 1 2 3; do
    on 10.0.0.$n 'rm -rf /var/lib/etcd/*.old'
    edit="s/m1/m$n/g" shown 'sudo mv' 10.0.0.$n
  done
  for n in 1 2 3; do shown "$1" 10.0.0.$n; done
  for n in 1 2 3; do shown 'sudo systemctl restart' 10.0.0.$n; done
}
once etcdctl put app/mode fast
wait_for_backup

erase 1 2 3
start 1 2 3
soon shown 'etcdctl diagnostic'
code=$(grep -oE 'restore-after-timeline-[0-9]+-[0-9a-f]+' printed | sed -n 1p)
shown 'etcdutl backup list'
for n in 1 2 3; do edit="s/CODE/$code/" shown 'echo CODE' 10.0.0.$n; done
is_over
wait_for_backup

restore_by_hand 'sudo etcdutl backup restore'
is_over

once etcdctl snapshot save backup.db
for n in 1 2 3; do copy backup.db 10.0.0.$n; done
restore_by_hand 'sudo etcdutl snapshot restore'
is_over
finish_page
