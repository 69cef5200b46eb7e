# TLS with client certificates on the client and the peer port. The metrics port stays without TLS, because the kubelet
# has no client certificate. deploy/kubernetes/README.md describes the two Secrets.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
