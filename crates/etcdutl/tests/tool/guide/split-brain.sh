# shellcheck shell=bash
# A snapshot is restored on m3 alone, which then serves as a cluster of its own.
start_cluster
once etcdctl snapshot save backup.db
erase 3
copy backup.db 10.0.0.3
on 10.0.0.3 'sed -i.whole "/^members-file:/d; /^rescue-file:/d; /^backup-/d" /etc/etcd/etcd.conf.yml
  echo "initial-cluster: m3=https://10.0.0.3:2380" >> /etc/etcd/etcd.conf.yml
  etcdutl snapshot restore backup.db --config-file=/etc/etcd/etcd.conf.yml --initial-cluster-token=restored-1 \
    --initial-cluster=m3=https://10.0.0.3:2380'
start 3

soon shown 'etcdctl diagnostic'
shown 'sudo mv' 10.0.0.3
on 10.0.0.3 'mv /etc/etcd/etcd.conf.yml.whole /etc/etcd/etcd.conf.yml'
shown 'sudo systemctl restart' 10.0.0.3
soon shown 'etcdctl status'
finish_page
