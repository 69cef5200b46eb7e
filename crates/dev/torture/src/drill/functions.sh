# The environment of each command of a drill. $ns is the namespace of its incident.
export HOME="$PWD" TMPDIR="$PWD" KUBECONFIG="$PWD/kubeconfig"
unset HTTPS_PROXY https_proxy
backup="--backup-url=file://$PWD/share/etcd --backup-key-file=backup.key"

prepare() {
  cp "$ETCDCTL_CACERT" ca.pem
  cp "$ETCDCTL_CERT" cert.pem
  cp "$ETCDCTL_KEY" key.pem
  mkdir share aside volumes
  mount -t tmpfs share share
  # Kubernetes only erases host paths below /tmp.
  mkdir -p /tmp/balsa-drill
  mount --bind volumes /tmp/balsa-drill
  etcdutl backup keygen backup.key
  echo drill,admin,1,system:masters > tokens
  encrypt_with first
  kubectl config set-cluster drill --server=https://127.0.0.1:6443 --insecure-skip-tls-verify
  kubectl config set-credentials drill --token=drill
  kubectl config set-context drill --cluster=drill --user=drill
  kubectl config use-context drill
}

expire_peer_certificates() {
  for name in m1 m2 m3; do
    openssl x509 -x509toreq -copy_extensions copy -in pki/$name/peer.pem -key pki/$name/peer.key -out request.pem
    openssl x509 -req -copy_extensions copy -in request.pem -days 0 -CA pki/ca/peer-ca.pem -CAkey pki/ca/peer-ca.key \
      -out $name.etc/peer.pem
  done
  sleep 2
}

renew_peer_certificates() {
  for name in m1 m2 m3; do cat pki/$name/peer.pem > $name.etc/peer.pem; done
}

encrypt_with() { # NAME...: the first key encrypts
  keys=
  for name; do keys="$keys{name: $name, secret: $(printf %32.32s "$name" | base64)},"; done
  cat > encryption.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aescbc: {keys: [$keys]}}]}]
END
}

apiserver() {
  exec kube-apiserver --etcd-servers="$ETCDCTL_ENDPOINTS" --etcd-cafile=ca.pem --etcd-certfile=cert.pem \
    --etcd-keyfile=key.pem --cert-dir=certs --advertise-address=192.0.2.254 --token-auth-file=tokens \
    --service-cluster-ip-range=10.96.0.0/24 --service-account-key-file=cert.pem \
    --service-account-signing-key-file=key.pem --service-account-issuer=https://drill.invalid \
    --encryption-provider-config=encryption.yaml
}

controllers() {
  exec kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --flex-volume-plugin-dir="$PWD/flex" \
    --service-account-private-key-file=key.pem --root-ca-file=certs/apiserver.crt
}

proxy() { exec kubectl proxy; }
apply() { kubectl apply --validate=false -n "$ns" -f -; }
revision() { etcdctl get x -w fields | sed -n 's/^"Revision" : //p'; }

web() { # IMAGE
  apply <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: $1}]}}}
END
}

deploy() { # RECLAIM-POLICY: creates the namespace, with a new volume that has data
  volume=$ns-$(revision)
  mkdir "volumes/$volume"
  echo orders > "volumes/$volume/data"
  apply <<END
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: $ns}}
- {apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {a: b}}
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}], selector: {a: b}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: $volume}, spec: {capacity: {storage: 1Gi},
   accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: $1, hostPath: {path: /tmp/balsa-drill/$volume}}}
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: db}, spec: {accessModes: [ReadWriteOnce],
   volumeName: $volume, resources: {requests: {storage: 1Gi}}}}
END
  web good
  kubectl -n "$ns" wait --for=jsonpath='{.status.phase}'=Bound pvc/db --timeout=2m
  kubectl -n "$ns" wait --for=jsonpath='{.status.replicas}'=1 deployment/web --timeout=2m
}

widgets() { # creates a definition with an object
  apply <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.$ns.test}
spec: {group: $ns.test, scope: Namespaced, names: {kind: Widget, plural: widgets},
       versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}
END
  until printf '%s\n' "apiVersion: $ns.test/v1" "kind: Widget" "metadata: {name: a}" | apply; do sleep 1; done
}

inventory() { # prints the objects of the namespace, and the data of its volume
  kubectl -n "$ns" get deployments,secrets,services,pvc -o custom-columns=:.kind,:.metadata.uid,:.status.phase,:.data,:..image
  cat "volumes/$(kubectl -n "$ns" get pvc db -o jsonpath='{.spec.volumeName}')/data"
}

is_whole() { inventory | diff "$ns.before" -; }
