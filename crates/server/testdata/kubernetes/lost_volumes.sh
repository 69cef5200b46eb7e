# Two pods lose their volumes while the third does not respond.
# The second write persists the commit index of the first, which a forced start needs.
eventually ctl etcd-0 put other data
kill -STOP -- -$(cat etcd-0.pid)
kubectl delete pvc/data-etcd-{1,2} pod/etcd-{1,2}
for pod in etcd-1 etcd-2; do exits_with $pod 'this member has no data'; done
kill -CONT -- -$(cat etcd-0.pid)
for pod in etcd-1 etcd-2; do exits_with $pod 'cannot fetch cluster info'; done
is_refused 'already has' create deploy/kubernetes

manual ETCD_FORCE_NEW_CLUSTER
has_key etcd-1
has_key etcd-2
[ "$(ctl etcd-0 member list | grep -c 'false$')" = 3 ]
[ ! -e configmap/etcd-start ]
