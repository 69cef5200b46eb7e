# The pods of the mock inherit these variables.
export ETCD_BACKUP_URL=file://$PWD/backup ETCD_BACKUP_UNENCRYPTED=true ETCD_BACKUP_INTERVAL=1s
kubectl delete pod/etcd-{0,1,2}
is_backed_up() {
  rm -f export.db
  etcdutl backup export $ETCD_BACKUP_URL export.db --at-revision=2
}
eventually is_backed_up
kubectl delete pvc/data-etcd-{0,1,2} pod/etcd-{0,1,2}

# No empty cluster starts beside the backup.
deploy/kubernetes/cluster.sh create deploy/kubernetes --force &
eventually grep -q 'the backup has the history' etcd-0.log
kill $!
wait

deploy/kubernetes/cluster.sh restore etcd-0 $ETCD_BACKUP_URL
has_key etcd-0
