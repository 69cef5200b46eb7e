# shellcheck shell=bash
# A cluster without TLS has three keys and some objects of Kubernetes. m3 is replaced. At last, m1 is recovered,
# damaged and salvaged.
install_plain_cluster
start 1 2 3
soon etcdctl endpoint health
once etcdctl put app/color blue
once etcdctl put app/db/host db1
once etcdctl put app/size 3
# The page leaves out the note of `export`.
for command in ls export import; do edit='s,export app/,& 2> /dev/null,' once shown "etcdctl $command"; done

printf 'k8s\0\n\x0f\n\x02v1\x12\x09ConfigMap\x12\x1c\n\x0b\n\x03web\x1a\x04demo\x12\x0d\n\x05color\x12\x04blue' |
  once etcdctl put /registry/configmaps/demo/web
printf 'k8s\0\n\x09\n\x02v1\x12\x03Pod\x12\x0d\n\x0b\n\x03web\x1a\x04demo' | once etcdctl put /registry/pods/demo/web
soon shown 'etcdctl get /registry'
ETCDCTL_ENDPOINTS=10.0.0.1:2379 once etcdctl snapshot save backup.db
shown 'etcdutl dump db'
once etcdctl del /registry/pods/demo/web

soon etcdctl member ok-to-stop m2
soon shown 'until etcdctl member ok-to-stop'
soon shown 'etcdctl endpoint hashkv'
shown 'etcdutl init'

# A console runs until it is interrupted.
cp cluster/m1/server.pem console.crt
cp cluster/m1/server.key console.key
for flag in endpoints login; do
  edit='s/.*/timeout 5 & --no-browser || [ $? = 124 ]/' soon shown "etcdctl console --$flag"
done

# The loads are smaller, for an unoptimized build.
edit='s/20000/200/' soon shown 'benchmark put' 10.0.0.1
edit='s/--rate=1000/--rate=20 --key-space-size=50 --duration=3s/' soon shown 'benchmark kubernetes'
edit='s/--nodes=5000/--nodes=20 --duration=5s/' soon shown 'benchmark nodes'

erase 3
{
  soon prints 'true' etcdctl member list
  configure 3 'initial-cluster-state: existing'
  start 3
} &> /dev/null &
soon etcdctl put app/size 3
XDG_STATE_HOME=$work once shown 'etcdctl member replace'

for n in 1 2 3; do on 10.0.0.$n 'systemctl stop etcd'; done
ln -s hosts/10.0.0.1/lib/etcd/m1 m1.etcd
shown 'etcdutl dump wal'
shown 'etcdutl check' 10.0.0.1
answer=y shown 'etcdutl recover' 10.0.0.1

start 1
soon etcdctl --endpoints=10.0.0.1:2379 put app/size 4
on 10.0.0.1 'systemctl stop etcd'
dd if=/dev/zero of=m1.etcd/member/snap/db bs=4096 count=2 conv=notrunc status=none
shown 'etcdutl salvage /var/lib/etcd/m1 --dry-run' 10.0.0.1
answer=y shown 'etcdutl salvage /var/lib/etcd/m1 --in-place' 10.0.0.1
finish_page
