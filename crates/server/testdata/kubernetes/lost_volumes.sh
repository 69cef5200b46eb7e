is_refused 'has a quorum' recover etcd-0

# Two pods lose their volumes while the third does not respond.
kill -STOP -- -$(cat etcd-0.pid)
kubectl delete pvc/data-etcd-{1,2} pod/etcd-{1,2}
for pod in etcd-1 etcd-2; do exits_with $pod 'this member has no data'; done
kill -CONT -- -$(cat etcd-0.pid)
for pod in etcd-1 etcd-2; do exits_with $pod 'cannot fetch cluster info'; done
is_refused 'already has' create deploy/kubernetes

manual 'cluster.sh recover'
has_key etcd-1
has_key etcd-2
[ "$(ctl etcd-0 member list | grep -c 'false$')" = 3 ]
[ ! -e configmap/etcd-start ]
