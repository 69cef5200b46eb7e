# shellcheck shell=bash
# A cluster of Go etcd 3.5 switches m3 and rolls it back. Then it switches all members, rises to 3.7, and is downgraded.
# A second cluster has a v2 key.
install_plain_cluster
start_go 1 2 3
soon etcdctl endpoint health
once etcdctl put app/color blue

section 'Before you begin'
soon shown 'etcdctl diagnostic'
ETCDCTL_ENDPOINTS=10.0.0.1:2379 once etcdctl snapshot save before.db
shown 'etcdutl check'
section Versions
soon shown 'etcdctl endpoint status'

section 'Switch one member'
on 10.0.0.3 'systemctl stop etcd'
edit='s,DATA-DIR,/var/lib/etcd/m3,' shown 'etcdutl check' 10.0.0.3
configure 3 'emulated-version: "3.5.1"'
start 3
soon etcdctl endpoint health
soon shown 'etcdctl diagnostic'

section 'Going back'
start_go 3
soon shown 'etcdctl endpoint health'

for n in 1 2; do configure $n 'emulated-version: "3.5.1"'; done
for n in 1 2 3; do start $n; soon etcdctl endpoint health; done
sed -i /^emulated-version/d hosts/*/etc/etcd/etcd.conf.yml
for n in 1 2 3; do start $n; soon etcdctl endpoint health; done
soon etcdctl downgrade validate 3.6
once shown 'etcdctl downgrade'

erase 1 2 3
install_plain_cluster 'enable-v2: true'
start_go 1 2 3
soon curl -fsS -X PUT http://10.0.0.1:2379/v2/keys/app/color -d value=blue
once shown 'curl' 10.0.0.1
finish_page
