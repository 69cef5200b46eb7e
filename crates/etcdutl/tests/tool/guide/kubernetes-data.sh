# shellcheck shell=bash
# A snapshot of Go etcd 3.5 is restored into waiting pods. Their backup is then restored into the pods of `drill`.
. "${BASH_SOURCE[0]%/*}/pods.sh"
start_waiting_pods() { # NAME [SETTING...]
  erase 1 2 3
  rm hosts/*/etcd.log
  install_pods "$@" "members-file: $work/members" 'initial-cluster-state: existing' "root-password-file: $work/root.password"
  sed -i '/^initial-cluster:/d' hosts/*/etc/etcd/etcd.conf.yml
  start 1 2 3
  for n in 1 2 3; do soon grep 'has no data' hosts/10.0.0.$n/etcd.log; done
}

install_plain_cluster
start_go 1 2 3
soon etcdctl endpoint health
once etcdctl put app/color blue
for user in root app; do once etcdctl user add $user:secret; done
once etcdctl auth enable
export ETCDCTL_USER=root ETCDCTL_PASSWORD=secret
ETCDCTL_ENDPOINTS=10.0.0.1:2379 once etcdctl snapshot save snapshot.db

etcdutl backup keygen backup.key
export ETCDUTL_BACKUP_URL=file:///mnt/backup ETCDUTL_BACKUP_KEY_FILE=$work/backup.key
start_waiting_pods balsa 'emulated-version: "3.5.1"' \
  "backup-url: $ETCDUTL_BACKUP_URL" "backup-key-file: $ETCDUTL_BACKUP_KEY_FILE" 'backup-interval: 1s'
shown 'restore()'
once shown 'restore balsa-0'
soon has_voters balsa-0 balsa-1 balsa-2
soon shown 'kubectl exec balsa-0 -- etcdctl user list'
shown 'save()'
once shown 'save balsa-0'
wait_for_backup

source=$ETCDUTL_BACKUP_URL
unset ETCDUTL_BACKUP_URL ETCDUTL_BACKUP_KEY_FILE
start_waiting_pods drill 'emulated-version: "3.5.1"'
shown 'kubectl exec -i drill-0'
once shown 'restore drill-0'
finish_page
