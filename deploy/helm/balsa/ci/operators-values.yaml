# Uses cert-manager, the Prometheus Operator and a bucket.
replicaCount: 5
tls:
  enabled: true
  clientCertAuth: true
  certManager:
    enabled: true
    issuerRef: {name: clients}
    peerIssuerRef: {name: peers, kind: ClusterIssuer}
    extraDnsNames: ["*.example.com"]
    extraIpAddresses: [192.0.2.1]
metrics:
  podMonitor: {enabled: true, labels: {release: prometheus}}
  prometheusRule: {enabled: true, labels: {release: prometheus}}
backup: {url: "s3://bucket/etcd", unencrypted: true, credentialsSecret: s3}
persistence: {storageClass: ssd}
