# Kubernetes itself must not restart pods.
grep -q '^    type: OnDelete$' deploy/kubernetes/base/statefulset.yaml

is_refused 'is a voting member' add etcd-2
kubectl delete pvc/data-etcd-2 pod/etcd-2
exits_with etcd-2 'this member has no data'
has_key etcd-0
has_key etcd-1

# The rollout restarts the pod that is down, and then pauses.
touch polls
manual 'cluster.sh roll' &
until [ $(wc -l < polls) -ge 3 ]; do sleep 0.1; done
[ "$(cat evicted)" = etcd-2 ]

manual 'cluster.sh replace'
has_key etcd-2
wait $!
[ "$(sort evicted | xargs)" = "etcd-0 etcd-1 etcd-2" ]
[ ! -e configmap/etcd-start ]

# A voter without a pod stops the rollout, although all pods are ready.
ctl etcd-0 member add etcd-3 --peer-urls=http://etcd-3.etcd-members.etcd.svc:2380
kubectl apply -k deploy/kubernetes
is_refused 'has 4 voters' roll
deploy/kubernetes/cluster.sh remove etcd-3

deploy/kubernetes/cluster.sh remove etcd-2
[ "$(eventually ctl etcd-0 member list | cut -d, -f3 | sort | xargs)" = "etcd-0 etcd-1" ]
