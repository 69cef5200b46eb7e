# A pod with an empty volume may only join a cluster, and knows no member to ask, so it exits. It can therefore neither
# form a second cluster nor vote with the id of a member whose log is lost. A pod with data ignores this setting.
apiVersion: v1
kind: ConfigMap
metadata:
  name: etcd-defaults
  labels:
    app.kubernetes.io/name: etcd
# Without the key, such a pod would become a cluster of its own. Without the ConfigMap, no pod starts.
immutable: true
data:
  ETCD_INITIAL_CLUSTER_STATE: existing
