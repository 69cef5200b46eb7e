# shellcheck shell=bash
# The README for Bitnami's chart. Balsa starts on the data of Go etcd 3.5.
. "${BASH_SOURCE[0]%/*}/pods.sh"
install_pods app-etcd
start_go 1 2 3
soon etcdctl endpoint health
once etcdctl put app/color blue
once shown 'etcdctl snapshot save' 10.0.0.1

for n in 1 2 3; do
  on 10.0.0.$n 'systemctl stop etcd'
  configure $n 'emulated-version: "3.5.1"'
done
start 1 2 3
soon shown 'kubectl exec app-etcd-0 -- etcdctl diagnostic'
finish_page
