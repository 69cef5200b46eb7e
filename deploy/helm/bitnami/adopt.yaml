# Runs Balsa's chart on the volumes of Bitnami's etcd chart. Read README.md first.

# If the names of the claims do not match, the pods wait instead of starting an empty cluster.
clusterState: existing

# User 1001 owns the data, and must still own it if you go back. On OpenShift, delete these lines.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
