# Go etcd with the names, the data directory, the user and the tokens that Bitnami's chart gives it in a release "app".
# It has neither Bitnami's scripts nor their hook.
apiVersion: v1
kind: Service
metadata: {name: app-etcd}
spec:
  selector: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: app}
  ports: [{name: client, port: 2379}]
---
apiVersion: v1
kind: Service
metadata: {name: app-etcd-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: app}
  ports: [{name: peer, port: 2380}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app-etcd}
spec:
  replicas: 3
  serviceName: app-etcd-headless
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: app}
  template:
    metadata:
      labels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: app}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1001, fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: etcd
          image: balsa:go
          command: [etcd]
          args:
            - --name=$(POD)
            - --data-dir=/bitnami/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(POD).$(DOMAIN):2379,http://app-etcd.$(NAMESPACE).svc.cluster.local:2379
            - --initial-advertise-peer-urls=http://$(POD).$(DOMAIN):2380
            - "--initial-cluster=app-etcd-0=http://app-etcd-0.$(DOMAIN):2380,\
              app-etcd-1=http://app-etcd-1.$(DOMAIN):2380,\
              app-etcd-2=http://app-etcd-2.$(DOMAIN):2380"
            - --initial-cluster-token=etcd-cluster-k8s
            - --auth-token=jwt,priv-key=/token/jwt-token.pem,sign-method=RS256,ttl=10m
            - --bcrypt-cost=4
            # A cluster that has lived has Raft snapshots.
            - --snapshot-count=10
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: DOMAIN, value: app-etcd-headless.$(NAMESPACE).svc.cluster.local}
          readinessProbe:
            httpGet: {path: /health, port: 2381}
            periodSeconds: 5
            timeoutSeconds: 4
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /bitnami/etcd}
            - {name: token, mountPath: /token}
      volumes:
        - {name: token, secret: {secretName: app-etcd-jwt-token}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 8Gi}}
