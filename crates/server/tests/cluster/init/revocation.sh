# shellcheck shell=bash
# Settings, a later client and revocations, in a running cluster whose folder is from an earlier release.
as() { (. "cluster/clients/$1/env" && etcdctl "${@:2}"); }
reaches() { # STEM PORT CA
  curl -fsS --http1.1 --cacert "cluster/m1/$3.pem" --cert "$1.pem" --key "$1.key" "https://10.0.0.1:$2/version"
}
# The peer port compares the certificate with the address of the caller.
is_old_peer_admitted() { on 10.0.0.2 "cd '$work'; $(declare -f reaches); reaches stolen/peer 2380 peer-ca"; }
restart_all() {
  for n in 1 2 3; do
    soon etcdctl member ok-to-stop m$n
    on 10.0.0.$n 'systemctl restart etcd'
    soon etcdctl endpoint health
  done
}

if command -v earlier-etcdutl; then
  earlier-etcdutl init cluster m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client=plain
else
  init m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client=plain
  sed -i /crl-file/d cluster/m?/etcd.conf.yml
  sed -i 's/"applied_settings"/"ignored"/; /knows_all/d' cluster/cluster.json
  rm -r cluster/settings.yml cluster/*/*.crl cluster/ca/issued
fi
for n in 1 2 3; do
  echo 'quota-backend-bytes: 3000000000' >> cluster/m$n/etcd.conf.yml
  copy cluster/m$n 10.0.0.$n
  on 10.0.0.$n "install m$n/* /etc/etcd/; systemctl enable etcd"
done
. cluster/admin/env
soon etcdctl put /secret value
fails grep 'not recommended' hosts/*/etcd.log

echo '== a later client'
# A file that the operator begins gets the settings that the members have.
cp -r cluster begun
echo 'max-txn-ops: 256' >> begun/settings.yml
etcdutl init begun m4=10.0.0.4
for line in 'max-txn-ops: 256' 'quota-backend-bytes: 3000000000' 'auto-repair: true'; do
  [ "$(grep -lx "$line" begun/m?/etcd.conf.yml | wc -l)" = 4 ]
done

cp cluster/m1/etcd.conf.yml first.yml
init --client=app:/app/
grep -x 'quota-backend-bytes: 3000000000' cluster/settings.yml
cmp first.yml cluster/m1/etcd.conf.yml
fails cluster/admin/users.sh 2> refusal
grep 'plain has no user' refusal
init --client=plain:/plain/
etcdctl --cert=cluster/m1/server.pem --key=cluster/m1/server.key watch key > /dev/null &
soon eval 'etcdctl clients | grep m1-server'
fails cluster/admin/users.sh 2> refusal
grep 'm1-server at 10.0.0.100 is connected' refusal
kill $!
soon cluster/admin/users.sh
as app put /app/key value
fails as app get /secret

echo '== a client'
cp -r cluster/clients/app first-app
init --renew
follow
cp -r cluster/clients/app second-app
on 10.0.0.2 'echo "log-level: warn" >> /etc/etcd/etcd.conf.yml'
init --revoke=app
grep 'rolling restart' printed
grep 'it is not known, and stays valid' printed
test ! -e cluster/clients/app
follow > shown
grep '< log-level: warn' shown
restart_all
for stem in {first,second}-app/app{,-http}; do fails reaches "$stem" 2379 ca; done
reaches cluster/clients/plain/plain-http 2379 ca

echo '== a current member'
cp -r cluster/m2 stolen
init --revoke=m2
fails cmp stolen/peer.key cluster/m2/peer.key
refused 'm2 does not use its new peer.pem' --revoke=m2
follow
is_old_peer_admitted
soon init --revoke=m2
fails grep -e 'rolling restart' -e 'do not confirm' printed
follow
soon fails is_old_peer_admitted
fails reaches stolen/server 2379 ca
soon etcdctl member ok-to-stop m1

echo '== root'
cp -r cluster/admin old-admin
etcdctl --cert=old-admin/root.pem --key=old-admin/root.key watch key &> /dev/null &
init --revoke=root
soon eval 'etcdctl clients | grep -w root'
refused 'root at 10.0.0.100 is connected with an earlier certificate' --revoke=root
kill $!
soon init --revoke=root
follow
soon fails reaches old-admin/root 2379 ca

echo '== a removed member'
as plain --endpoints=https://10.0.0.3:2379 watch /plain/key &> /dev/null &
soon eval 'etcdctl clients | grep -w plain'
init --remove=m3
grep -x '  plain at 10.0.0.100' printed
refused 'm3 is still a member' --revoke=m3
finish
