# shellcheck shell=bash
# The chart's README. An installation without authentication turns it on.
. "${BASH_SOURCE[0]%/*}/pods.sh"
etcdutl backup keygen backup.key
export ETCDUTL_BACKUP_URL=file:///mnt/backup ETCDUTL_BACKUP_KEY_FILE=$work/backup.key
install_pods balsa "backup-url: $ETCDUTL_BACKUP_URL" "backup-key-file: $ETCDUTL_BACKUP_KEY_FILE" 'backup-interval: 1s'
start 1 2 3
soon etcdctl endpoint health
once shown 'kubectl exec balsa-0 -- etcdctl put'
wait_for_backup
soon shown 'kubectl exec balsa-0 -- etcdutl backup verify'

once etcdctl user add root:secret
export ETCDCTL_USER=root ETCDCTL_PASSWORD=secret
once shown 'kubectl exec balsa-0 -- etcdctl auth enable'
soon shown 'kubectl exec balsa-0 -- etcdctl status'
finish_page
