#!/usr/bin/env bash
# Does what a StatefulSet cannot do safely by itself. See deploy/kubernetes/README.md.
set -euo pipefail

usage="usage: [NAMESPACE=etcd] $0 COMMAND
  create DIR [--force]       apply the kustomization in DIR, and start a new cluster
  roll                       restart outdated pods, one at a time
  replace POD                replace the stopped member of a pod; deletes its volume
  add POD                    make a pod a member; deletes its volume
  remove POD                 remove the member of a pod
  recover POD [FLAG...]      after a lost quorum, make a pod the only member, with etcdutl recover
  restore POD URL [FLAG...]  after the loss of all volumes, do so with etcdutl backup restore"
namespace=${NAMESPACE:-etcd}
selector=app.kubernetes.io/name=etcd
data_dir=/var/lib/etcd/data

fail() { echo "$1" >&2; exit 1; }
kube() { kubectl -n "$namespace" "$@"; }
statefulset() { kube get statefulset/etcd -o "jsonpath=$1"; }

# Prints NAME,UID,REVISION,STATE for each pod. STATE is True only if the pod is ready and not being deleted.
pods() {
  local identity='{.metadata.name},{.metadata.uid},{.metadata.labels.controller-revision-hash}'
  local state='{.status.conditions[?(@.type=="Ready")].status}{.metadata.deletionTimestamp}'
  kube get pods -l $selector -o "jsonpath={range .items[*]}$identity,$state{\"\\n\"}{end}"
}

peer_url() { # POD
  local scheme
  scheme=$(statefulset '{.spec.template.spec.containers[?(@.name=="etcd")].env[?(@.name=="SCHEME")].value}') &&
    echo "$scheme://$1.etcd-members.$namespace.svc:2380"
}

wait_for() { # DESCRIPTION COMMAND...
  echo "waiting for $1" >&2
  until "${@:2}"; do sleep 1; done
}

all_are_ready() { [ "$(pods | grep -c ',True$')" = "$(statefulset '{.spec.replicas}')" ]; }

forbid_empty_start() { kube delete configmap/etcd-start --ignore-not-found; }

# Lets the pods that INITIAL-CLUSTER names start with an empty volume, until this script ends.
permit_empty_start() { # STATE INITIAL-CLUSTER [KUBECTL-FLAG]
  trap forbid_empty_start EXIT
  kube create configmap etcd-start \
    --from-literal=ETCD_INITIAL_CLUSTER_STATE="$1" --from-literal=ETCD_INITIAL_CLUSTER="$2" "${@:3}"
}

create() { # DIR [--force]
  local found replicas n members=
  found=$(kube get statefulsets,pvc -l $selector -o name)
  [ -z "$found" ] || [ "${2:-}" = --force ] ||
    fail "namespace $namespace already has a StatefulSet or volumes of etcd. To start the existing cluster, use
kubectl apply -k. If all of its volumes are lost, restore its backup: $0 restore etcd-0 URL
To start an empty cluster, repeat this command with --force"
  kube apply -k "$1"
  replicas=$(statefulset '{.spec.replicas}')
  for ((n = 0; n < replicas; n++)); do members+=,etcd-$n=$(peer_url etcd-$n); done
  # --auto-bootstrap refuses an empty cluster beside a backup. etcd rejects a variable that repeats a flag.
  if [[ $(statefulset '{.spec.template.spec}') == *--auto-bootstrap* ]]; then
    permit_empty_start new "${members#,}"
  else
    permit_empty_start new "${members#,}" --from-literal=ETCD_AUTO_BOOTSTRAP=true
  fi
  wait_for "all pods to be ready; if this lasts, see their logs" all_are_ready
}

# Unlike a deletion, an eviction is refused if it violates the disruption budget, for example during a drain.
evict() { # POD UID
  kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" -f - > /dev/null <<< "{
    \"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"},
    \"deleteOptions\": {\"preconditions\": {\"uid\": \"$2\"}}}" && echo "restarting $1"
}

# Evicts an outdated pod if that is safe. Succeeds if all pods are up to date and available.
roll_step() {
  local list status generation observed wanted replicas available name uid revision state voters next='' ready=0
  list=$(pods) || return
  status=$(statefulset '{.metadata.generation},{.status.observedGeneration},{.status.updateRevision},'\
'{.spec.replicas},{.status.availableReplicas}') || return
  IFS=, read -r generation observed wanted replicas available <<< "$status"
  [ "$generation" = "$observed" ] && [ -n "$list" ] || return
  while IFS=, read -r name uid revision state; do
    [ "$state" != True ] || ready=$((ready + 1))
    [ "$revision" != "$wanted" ] || continue
    case $state in
      True) next=$name,$uid ;;
      # The update may be what this pod needs to become ready.
      False | '') evict "$name" "$uid"; return 1 ;;
    esac
  done <<< "$list"
  [ "$ready" = "$replicas" ] && [ "$available" = "$replicas" ] || return
  [ -n "$next" ] || return 0

  # The disruption budget does not know of a voter that has no pod.
  voters=$(helper=${next%,*} ctl member list | grep -c ', false$') || return
  [ "$voters" -le "$ready" ] || fail "the cluster has $voters voters, but only $ready pods, so a restart risks the quorum.
Raise the replicas again, or run this for each missing pod: $0 remove POD"
  evict "${next%,*}" "${next#*,}"
  return 1
}

roll() { wait_for "all pods to be up to date; the rollout pauses while a pod is not ready" roll_step; }

ctl() { kube exec "$helper" -c etcd -- etcdctl "$@"; }

# Sets `pod`, its peer `url`, and `helper`, another pod that runs etcdctl. Then calls `read_member`.
select_pod() { # POD
  pod=$1
  url=$(peer_url "$pod")
  helper=$(pods | awk -F, -v pod="$pod" '$1 != pod && $4 == "True" && !found++ { print $1 }')
  [ -n "$helper" ] || fail 'no other pod is ready; see "A lost quorum" in deploy/kubernetes/README.md'
  read_member
}

# Sets `id` and `is_learner` of the member of the pod. Both are empty if there is none.
read_member() {
  local member
  member=$(ctl member list | awk -F', ' -v url="$url" '$4 == url { print $1, $6 }') || return
  read -r id is_learner <<< "$member"
}

# Starts the pod with a new volume, as the learner that was just added.
start_learner() {
  local members
  # The other members are named by their ids, so that no other pod can use the list.
  members=$(ctl member list |
    awk -F', ' -v url="$url" -v pod="$pod" '{ printf ",%s=%s", ($4 == url ? pod : $1), $4 }')
  kube delete "pvc/data-$pod" "pod/$pod" --ignore-not-found
  permit_empty_start existing "${members#,}"
}

replace() { # POD
  select_pod "$1"
  [ "$is_learner" = false ] || fail "$pod is no voting member; to finish an interrupted replacement, run: $0 add $pod"
  ctl member replace "$id" --state-dir=/tmp --no-wait 2>&1 > /dev/null | sed '/without --no-wait/d' >&2
  start_learner
  ctl member replace "$id" --state-dir=/tmp | tail -n 1
}

# The member list decides, because a request that fails may still have taken effect.
try_add() { ctl member add "$pod" --learner --peer-urls="$url" > /dev/null; read_member && [ -n "$id" ]; }
try_promote() { ctl member promote "$id"; read_member && [ "$is_learner" = false ]; }

add() { # POD
  select_pod "$1"
  [ "$is_learner" != false ] || fail "$pod is a voting member; if its data is lost, run: $0 replace $pod"
  pods | grep "^$pod," > /dev/null || fail "there is no pod $pod; raise the number of replicas first"
  # An interrupted run has left a learner, whose volume is about to be deleted.
  [ -z "$id" ] || ctl member remove "$id"
  wait_for "the cluster to accept a learner" try_add
  start_learner
  wait_for "$pod to catch up" try_promote
}

remove() { # POD
  select_pod "$1"
  [ -n "$id" ] || fail "$pod is no member; see: kubectl -n $namespace exec $helper -- etcdctl member list"
  ctl member remove "$id"
}

no_pod_exists() { local list; list=$(pods) && [ -z "$list" ]; }
is_ready() { pods | grep "^$1,.*,True$" > /dev/null; }

# Prints a pod with the image, variables and volumes of a member, which runs etcdutl once.
etcdutl_pod() { # POD ARGUMENT...
  local spec args
  spec=$(statefulset '{.spec.template.spec}') || return
  args=$(printf '%s\n' "${@:2}" | sed 's/["\\]/\\&/g; s/.*/"&"/' | paste -sd, -)
  kube patch --local -f - -o json -p '{"spec": {
    "restartPolicy": "Never",
    "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data-'"$1"'"}}],
    "containers": [{
      "name": "etcd", "command": ["/usr/local/bin/etcdutl"], "args": ['"$args"'],
      "startupProbe": null, "livenessProbe": null, "readinessProbe": null, "lifecycle": null
    }]
  }}' <<< '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "etcdutl"}, "spec": '"$spec"'}'
}

# Stops all pods, runs etcdutl on the volume of one, and starts them again, also after a failure.
run_offline() { # POD ARGUMENT...
  local list manifest replicas
  list=$(pods)
  grep -q "^$1," <<< "$list" || fail "there is no pod $1; apply the files first"
  ! grep -q ',True$' <<< "$list" || fail "a pod is ready, so the cluster has a quorum; for a lost member, run: $0 replace POD"
  manifest=$(etcdutl_pod "$@")
  replicas=$(statefulset '{.spec.replicas}')
  (
    trap 'kube scale statefulset/etcd --replicas="$replicas"' EXIT
    kube scale statefulset/etcd --replicas=0
    wait_for "all pods to stop" no_pod_exists
    kube run etcdutl --image=overridden --restart=Never --attach --rm --pod-running-timeout=10m --overrides="$manifest"
  )
  wait_for "$1 to be ready" is_ready "$1"
}

recover() { # POD [FLAG...]
  local others
  # etcdutl cannot check that the others have stopped, because their names no longer resolve.
  others=$(pods | awk -F, -v pod="$1" '$1 != pod { print $1 }' | paste -sd, -)
  run_offline "$1" recover $data_dir --yes --lost="$others" "${@:2}"
}

restore() { # POD URL [FLAG...]
  local url
  url=$(peer_url "$1")
  run_offline "$1" backup restore --data-dir=$data_dir --name="$1" --initial-advertise-peer-urls="$url" \
    --initial-cluster="$1=$url" --initial-cluster-token="restored-$(date +%s)" "${@:2}"
}

case ${1:-}:$#:${3:-} in
  create:2: | create:3:--force | roll:1: | replace:2: | add:2: | remove:2:) ;;
  recover:2: | recover:*:--* | restore:*:*://*) ;;
  *) fail "$usage" ;;
esac
# A run that was killed may have left its permission.
forbid_empty_start
"$@"
