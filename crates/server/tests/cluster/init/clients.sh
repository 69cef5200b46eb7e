# shellcheck shell=bash
# Users, the local listeners, and the checks of --new-ca in a running cluster.
as() { (. "cluster/clients/$1/env" && etcdctl "${@:2}"); }
has_client() { etcdctl clients | grep -w "$1"; }

init m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client=app:/app/ --client=patroni:/service/ --client=plain
grep -F /etc/patroni/etcd printed
follow
. cluster/admin/env
soon etcdctl endpoint health
etcdctl auth status | grep 'Status: true'
fails as app put /app/key value
cluster/admin/users.sh
cluster/admin/users.sh
as app put /app/key value
fails as app get /service/key
fails as plain get /app/key

on 10.0.0.1 "curl -fsS http://127.0.0.1:2381/health; . $work/cluster/admin/env; etcdctl --endpoints=https://127.0.0.1:2379 get /"

# Patroni logs in to the JSON gateway with its settings. The script refuses to replace a password that differs.
echo other | etcdctl user passwd patroni --interactive=false
fails cluster/admin/users.sh
etcdctl --user=patroni:other get /service/key
etcdctl user delete patroni
cluster/admin/users.sh
install_client patroni 10.0.0.9 /etc/patroni/etcd
setting() { sed -n "s/^  $1: //p" cluster/clients/patroni/patroni.yml; }
post() { # PATH BODY [TOKEN]
  on 10.0.0.9 "curl -fsS --cacert $(setting cacert) --cert $(setting cert) --key $(setting key) -H 'Authorization: ${3-}' \
    https://$(setting hosts | cut -d'"' -f2)/v3/$1 -d '$2'"
}
token=$(post auth/authenticate "{\"name\": $(setting username), \"password\": $(setting password)}" | sed 's/.*"token":"//; s/".*//')
post kv/put "{\"key\": \"$(printf /service/a | base64)\"}" "$token"
fails post kv/put "{\"key\": \"$(printf /app/a | base64)\"}" "$token"

# A role from an earlier life of the name is noticed.
etcdctl user grant-role app root
fails cluster/admin/users.sh
etcdctl user revoke-role app root
etcdctl role grant-permission app read / --prefix
fails cluster/admin/users.sh
etcdctl role delete app
cluster/admin/users.sh

(. cluster/clients/app/env && exec etcdctl watch /app/key > /dev/null) &
watch=$!
soon has_client app

cp cluster/clients/app/ca.pem old-ca.pem
cp -r cluster/clients/app old-app
init --new-ca=trust
follow_step 1 2
soon eval "refused 'm3 does not trust the new CA yet' --new-ca=issue && fails grep 'm[12] does not' refusal"
follow_step 3
on 10.0.0.2 'systemctl stop etcd'
refused 'm2 cannot be reached' --new-ca=issue
on 10.0.0.2 'systemctl restart etcd'
soon init --new-ca=issue
grep 'Checked m1, m2, m3' printed

follow_step 1 2
soon eval "refused 'm3 still uses a certificate of the old CA' --new-ca=retire && fails grep 'm[12] still' refusal"
follow_step 3
refused 'app at 10.0.0.100 is connected with a certificate of the old CA' --new-ca=retire
init --new-ca=retire --force
grep 'app at 10.0.0.100' printed
kill $watch
follow_step 1 2 3
soon as app put /app/key value

# The old CA file works with the new certificate, but the old certificate does not.
as app --cacert=old-ca.pem put /app/key value
curl -fsS --cacert old-ca.pem --cert cluster/clients/app/app.pem --key cluster/clients/app/app.key https://10.0.0.1:2379/version
soon fails etcdctl --cert=old-app/app.pem --key=old-app/app.key get /app/key

# After the loss of the folder, the members refuse the new administrator until they have the CA files.
mv cluster lost
init --adopt=hosts/10.0.0.1/etc/etcd m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client=patroni:/service/
cmp lost/admin/root.password cluster/admin/root.password
mv printed adoption
refused 'm1 cannot be checked with the files in admin' --new-ca=retire
grep ca.pem adoption > printed
follow_step 1 2 3
soon refused 'm1 still uses a certificate of the old CA' --new-ca=retire
grep server.pem adoption > printed
follow_step 1 2 3

# A client that lacks the new CA counts until its host has connected.
soon fails post auth/status '{}'
soon eval "refused 'a client at 10.0.0.9 has refused the certificate of m1' --new-ca=retire && fails grep still refusal"
on 10.0.0.9 ". $work/cluster/admin/env; etcdctl --endpoints=https://10.0.0.1:2379 watch key > /dev/null &"
soon init --new-ca=retire
follow_step 1 2 3
. cluster/admin/env
soon etcdctl endpoint health
finish
