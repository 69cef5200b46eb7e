# shellcheck shell=bash
# A folder without a members file, before and after --convert.
if command -v earlier-etcdutl; then
  earlier-etcdutl init cluster m1=10.0.0.1
else
  init m1=10.0.0.1
  sed -i /has_members_file/d cluster/cluster.json
  rm cluster/m1/{members,etcd.conf.yml}
  init
fi
cp cluster/m1/etcd.conf.yml first.yml
init --renew
cmp first.yml cluster/m1/etcd.conf.yml
refused 'needs a quorum' --convert
refused 'needs a members file' --remove=m1
copy cluster/m1 10.0.0.1
on 10.0.0.1 'install m1/* /etc/etcd/; systemctl enable etcd'
. cluster/admin/env
soon etcdctl put color blue

# The printed commands add two members, although a cluster has only one learner at a time.
init m2=10.0.0.2 m3=10.0.0.3
[ -z "$(find cluster -name members)" ]
follow
refused 'm3 is only in this directory' --convert
while read -r line; do
  case $line in
    etcdctl*) soon eval "$line" ;;
    '# On '*) [[ $line =~ On\ (.*):\ (.*) ]] && on "${BASH_REMATCH[1]}" "${BASH_REMATCH[2]}" ;;
  esac
done < printed
has_voters m1 m2 m3

soon etcdctl member add m9 --learner --peer-urls=https://10.0.0.9:2380
refused 'https://10.0.0.9:2380 is still joining' --convert
etcdctl member remove "$(etcdctl member list | grep unstarted | cut -d, -f1)"
mv cluster/m3 m3
refused 'm3 (https://10.0.0.3:2380) is only in the cluster' --convert --forget=m3
mv m3 cluster/

init --convert
grep -x '# bootstrap-until: 1970-01-01T00:00:00Z' cluster/m1/members
follow
for n in 1 2 3; do
  soon etcdctl member ok-to-stop m$n
  on 10.0.0.$n 'systemctl restart etcd'
  soon etcdctl --endpoints=https://10.0.0.$n:2379 endpoint health
done
init --convert | grep 'Nothing has changed'

init m4=10.0.0.4
follow
soon has_voters m1 m2 m3 m4
etcdctl --endpoints=https://10.0.0.4:2379 get color | grep blue
finish
