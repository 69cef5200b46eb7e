# shellcheck shell=bash
# A client deletes one of two keys. The drill runs on a fourth host.
start_cluster
once etcdctl put app/mode fast
once etcdctl put app/size 3
once etcdctl del app/size
wait_for_backup

shown 'etcdutl backup keygen'
for command in list log verify; do soon shown "etcdutl backup $command"; done
shown 'etcdutl backup export'

copy cluster/admin/backup.key 10.0.0.4
shown 'etcdutl backup restore' 10.0.0.4
once shown 'etcdutl init drill' 10.0.0.4

once shown 'etcdctl snapshot save'
shown 'etcdutl check'
once shown 'cat > backup.sh'
finish_page
