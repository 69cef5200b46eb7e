# shellcheck shell=bash
# The share of the backup is full for a while.
mount -t tmpfs -o size=8m tmpfs /mnt/backup
start_cluster
cat /dev/zero > /mnt/backup/.junk || true
once etcdctl put color blue

soon shown 'etcdctl status'
once shown 'etcdctl snapshot save'
grep -qF 'No space left on device' hosts/*/etcd.log
rm /mnt/backup/.junk
wait_for_backup
section 'Check that it is over'
soon shown 'etcdctl status'
soon shown 'etcdutl backup verify'
finish_page
