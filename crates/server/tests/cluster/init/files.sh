# shellcheck shell=bash
# The files and the output of init, without a running cluster.
permits_bootstrap() { [ "$(date -d "$(sed -n 's/^# bootstrap-until: //p' "$1")" +%s)" -gt "$(date +%s)" ]; }
listed() { grep -v '^#' "$1" | cut -d= -f1 | xargs; }

init m1=10.0.0.1 m2=two.example m3=127.0.0.3 --backup-url='s3://bucket/a b' --client=plain
grep 'each Kubernetes namespace may use 25 %' printed
permits_bootstrap cluster/m1/members
grep -x 'rescue-file: /etc/etcd/rescue' cluster/m1/etcd.conf.yml
grep -x 'listen-client-urls: https://10.0.0.1:2379,https://127.0.0.1:2379' cluster/m1/etcd.conf.yml
grep -x 'listen-client-urls: https://0.0.0.0:2379' cluster/m2/etcd.conf.yml
grep -x 'listen-metrics-urls: http://127.0.0.1:2381' cluster/m2/etcd.conf.yml
fails grep 127.0.0.1 cluster/m3/etcd.conf.yml
fails grep -r root-password cluster
(. cluster/admin/env; [ "$ETCDUTL_BACKUP_URL" = 's3://bucket/a b' ] && cmp "$ETCDUTL_BACKUP_KEY_FILE" cluster/m1/backup.key)
(. cluster/admin/env; . cluster/clients/plain/env; [ -z "${ETCDUTL_BACKUP_URL-}${ETCDUTL_BACKUP_KEY_FILE-}" ])

# A later run neither extends the permission nor turns authentication on.
sed -i 's/^# bootstrap-until: .*/# bootstrap-until: 2020-01-01/' cluster/m2/members
rm cluster/m3/members
init --renew --client="app:/it's/" --client=app:/b/ --client=patroni-shop:/service/shop/
permits_bootstrap cluster/m1/members
grep -x '# bootstrap-until: 2020-01-01' cluster/m2/members
fails permits_bootstrap cluster/m3/members
fails grep -r root-password cluster
grep -F -- "-- app readwrite '/it'\\''s/'" cluster/admin/users.sh
grep -x 'namespace: "/service/"' cluster/clients/patroni-shop/patroni.yml

refused 'no member "m9"' --remove=m9
refused 'no member "app"' --remove=app
refused 'name the members' --remove=m1,m2,m3
refused 'still has a folder' m4=10.0.0.1 --remove=m1
refused 'invalid access' --client=app:rot
refused 'invalid access' --client=app:
refused 'needs the role root' --client=kube-apiserver:/registry/
refused "would get that client's access" --client=m1-server:root
refused 'write patroni:/pg/' --client=patroni:pg/
refused 'would not limit it' --client=app:/b/c/
refused 'would not limit it' --client=new:/new/ --client=new:root
refused 'knows no certificate' --revoke=m9
refused 'a run of its own' --revoke=app --client=app
refused 'only to --new-ca' --force
refused 'a run of its own' --new-ca=trust --remove=m1
refused 'a run of its own' --new-ca=trust m4=10.0.0.4

# Settings reach all members and a new one, but not a key that a member's file has changed.
sed -i 's/^auto-compaction-retention: 1h/auto-compaction-retention: 5h/' cluster/m2/etcd.conf.yml
sed -i 's/^auto-compaction-retention: 1h/auto-compaction-retention: 2h/' cluster/settings.yml
printf 'quota-backend-bytes: 9000000000\r\n' >> cluster/settings.yml
init
grep -F 'cluster/m2/etcd.conf.yml keeps its own auto-compaction-retention.' printed
[ "$(grep -h '^auto-compaction-retention' cluster/m?/etcd.conf.yml | cut -d' ' -f2 | xargs)" = '2h 5h 2h' ]
cp cluster/settings.yml saved
echo 'name: all' >> cluster/settings.yml
refused 'each member has its own value'
echo 'a: [' > cluster/settings.yml
refused 'settings.yml, line'
mv saved cluster/settings.yml

init m4=10.0.0.4 --remove=m1
[ "$(grep -lx 'quota-backend-bytes: 9000000000' cluster/m?/etcd.conf.yml | wc -l)" = 4 ]
[ "$(tail -n 1 printed)" = '  etcdutl init cluster --revoke=m1' ]
grep -A1 'On 10.0.0.1, if it still runs' printed | grep ' m1/members /etc/etcd/'
for n in 1 2 3 4; do
  [ "$(listed cluster/m$n/members)" = 'm2 m3 m4' ]
  fails permits_bootstrap cluster/m$n/members
done
fails grep -F 10.0.0.1 cluster/admin/env cluster/clients/patroni-shop/patroni.yml
init --remove=m1 | grep 'Nothing has changed'

# A removed member gets the list until its folder is deleted.
init m5=10.0.0.5 --remove=m2,m3,m4
grep 'No member stays' printed
[ "$(listed cluster/m1/members)" = m5 ]
fails permits_bootstrap cluster/m5/members
rm -r cluster/m[1-4]
init m1=10.0.0.11
test ! -e cluster/m2

# The certificates of a deleted folder are known, also those from before a renewal.
init --revoke=m2
[ "$(openssl crl -inform DER -in cluster/m5/revoked-peers.crl -CAfile cluster/m5/peer-ca.pem -text | grep -c 'Serial Number')" = 2 ]

# New addresses for all members are no new cluster.
rm -r cluster/m[15]
init --forget=m1,m5 m1=10.0.0.21 m5=10.0.0.25
fails permits_bootstrap cluster/m1/members

rm -r cluster/clients/app
init --forget=app
grep 'etcdctl user delete app' printed
fails grep -w app cluster/admin/users.sh

init --new-ca=trust
init --new-ca=issue
grep 'nothing was checked' printed
grep 'm5 cannot be reached' printed

fails etcdutl init rebuilt --adopt=cluster/m1 m1=10.0.0.21
etcdutl init rebuilt --adopt=cluster/m1 m1=10.0.0.21 m5=10.0.0.25
fails permits_bootstrap rebuilt/m1/members
finish
