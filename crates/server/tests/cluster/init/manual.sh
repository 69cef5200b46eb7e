# shellcheck shell=bash
# Follows the manual with a real API server at 10.0.0.9. The commands come from its pages, and from the output of init.

# Prints the block of a page that has a line with this beginning.
block() { # PAGE BEGINNING
  awk -v start="$2" '
    /^```sh$/ { text = ""; is_open = 1; next }
    /^```$/ && is_found { printf "%s", text; exit }
    /^```$/ { is_open = 0 }
    is_open { text = text $0 "\n"; if (index($0, start) == 1) is_found = 1 }
    END { exit !is_found }' "$docs/$1.md"
}
manual() {
  local commands
  commands=$(block "$@") || return
  eval "$commands" > printed || return
  cat printed
}

api() { curl -fsSk -m 10 -H 'Authorization: Bearer test' -H 'Content-Type: application/json' "https://10.0.0.9:6443$1" "${@:2}"; }
maps=/api/v1/namespaces/default/configmaps
create() { api $maps -d "{\"metadata\": {$1}}" > /dev/null; }

# Writes through the API server, and records each time that this fails for 15 s.
write_steadily() {
  local last=$SECONDS
  while sleep 0.5; do
    if create '"generateName": "steady-"' 2> /dev/null; then last=$SECONDS; fi
    [ $((SECONDS - last)) -lt 15 ] || date >> outages
  done
}
stop_writing() {
  kill $writer
  test ! -e outages
}

install_api_server_files() { install_client kube-apiserver 10.0.0.9 /etc/kubernetes/pki/etcd-client; }
start_api_server() {
  on 10.0.0.9 "$(block kube-apiserver kube-apiserver | sed 's/ \.\.\.$//') --cert-dir=certs --advertise-address=10.0.0.9 \
    --token-auth-file=$work/tokens --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://test.invalid \
    --service-account-key-file=$work/accounts.key --service-account-signing-key-file=$work/accounts.key \
    &> ../api.log & echo \$! > $work/api.pid"
  soon api /readyz
  soon create '"generateName": "start-"'
}
kill_api_server() {
  kill -KILL "$(cat api.pid)"
  soon fails api /livez
}
restart_api_server() {
  stop_writing
  kill_api_server
  start_api_server
  write_steadily &
  writer=$!
}
restart_members() { # NUMBER...
  local n
  for n in "$@"; do
    soon etcdctl member ok-to-stop "m$n"
    on "10.0.0.$n" 'systemctl restart etcd'
    soon etcdctl endpoint health
  done
}
echo 'test,admin,admin,system:masters' > tokens
openssl genrsa -out accounts.key 2048

echo '== installation and users'
manual machines 'etcdutl init cluster m1='
grep -F /etc/kubernetes/pki/etcd-client printed
follow
soon manual machines '. cluster/admin/env'
manual machines cluster/admin/users.sh
soon manual machines 'etcdutl backup verify'
on 10.0.0.1 'curl -fsS 127.0.0.1:2381/health'
on 10.0.0.1 "$(block machines 'sudo etcdctl diagnostic') || true" | grep -E '^m1 .*(leader|follower)'
install_api_server_files
start_api_server
create '"name": "first"'
write_steadily &
writer=$!

echo '== a new CA'
manual security 'etcdutl init cluster --new-ca=trust'
follow_step 1 2 3
install_api_server_files
manual security 'etcdutl init cluster --new-ca=issue'
follow_step 1 2 3
install_api_server_files
refused 'kube-apiserver at 10.0.0.9 is connected with a certificate of the old CA' --new-ca=retire
restart_members 1 2 3
manual security 'etcdutl init cluster --new-ca=retire'
follow_step 1 2 3
install_api_server_files

echo '== a higher quota'
# The API server, which still has only the first CA, has to connect again to each member.
manual machines "echo 'quota-backend-bytes"
follow
restart_members 1 2 3
soon create '"name": "after-the-new-ca"'

echo '== new machines'
manual members 'etcdutl init cluster m4=10.0.0.4 m5='
follow
. cluster/admin/env
soon has_voters m1 m2 m3 m4 m5 m6
[ "$(etcdctl endpoint status -w json | grep -o '"dbSizeQuota":8589934592' | wc -l)" = 6 ]
install_api_server_files
restart_api_server
manual members 'etcdutl init cluster --remove=m1,m2,m3'
follow
. cluster/admin/env
soon has_voters m4 m5 m6
for n in 1 2 3; do on 10.0.0.$n "$(block members 'sudo systemctl disable')"; done
manual members 'rm -r cluster/m1'
follow
install_api_server_files
soon create '"name": "on-new-machines"'
soon etcdctl status

echo '== a lost quorum'
stop_writing
soon eval "etcdctl --endpoints=https://10.0.0.4:2379 get --consistency=s --keys-only /registry/configmaps/default/on-new-machines | grep ."
for n in 5 6; do on 10.0.0.$n 'systemctl stop etcd; rm -r /var/lib/etcd/*'; done
fails create '"name": "without-a-quorum"'
for n in 5 6; do on 10.0.0.$n 'systemctl restart etcd'; done
soon eval "{ $(block runbooks/lost-quorum 'etcdctl diagnostic') || true; } | grep -oE 'recover-[0-9a-f]+' > code"
for n in 4 5 6; do on 10.0.0.$n "$(block runbooks/lost-quorum 'echo CODE' | sed "s/CODE/$(head -n 1 code)/")"; done
soon etcdctl endpoint health
soon has_voters m4 m5 m6
kill_api_server
start_api_server
for name in first after-the-new-ca on-new-machines; do api $maps/$name > /dev/null; done
etcdctl auth status | grep 'Status: true'
soon etcdctl status
finish
