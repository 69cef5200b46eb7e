# Creates the cluster of deploy/kubernetes/README.md, with one key. The other scripts continue from here.
set -x
trap 'tail -n 5 etcd-?.log' EXIT

# Runs the block of the manual that contains a text.
manual() { bash -ec "$(awk -v RS='```' -v text="$1" 'sub(/^sh\n/, "") && index($0, text)' deploy/kubernetes/README.md | grep . || echo false)"; }
ctl() { kubectl exec $1 -- etcdctl "${@:2}"; }
eventually() { until "$@"; do sleep 0.1; done; }
has_key() { [ "$(eventually ctl $1 get precious --print-value-only)" = data ]; }
is_refused() { # TEXT ARGUMENT...
  if deploy/kubernetes/cluster.sh "${@:2}" 2> refusal; then return 1; fi
  grep "$1" refusal
}
# Waits until a pod exits with a text in its log, and checks that it has not become a member.
exits_with() { : > $1.log; eventually grep -q "$2" $1.log; [ ! -e pvc/data-$1/data/member/wal ]; }

for n in 0 1 2 3; do echo 127.0.1.1$n etcd-$n.etcd-members.etcd.svc; done > hosts
mount --bind hosts /etc/hosts
manual 'cluster.sh create'
eventually ctl etcd-0 put precious data
has_key etcd-0
