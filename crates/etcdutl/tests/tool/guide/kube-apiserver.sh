# shellcheck shell=bash
# A watch with the API server's certificate takes its place. The test `init::nightly_manual_…` of the server has a real one.
start_cluster
once shown 'etcdutl init'
install_client kube-apiserver 10.0.0.9 /etc/kubernetes/pki/etcd-client
on 10.0.0.9 'cd /etc/kubernetes/pki/etcd-client
  etcdctl watch /registry/ --prefix --endpoints=https://10.0.0.1:2379 --dial-timeout=60s \
    --cacert=ca.pem --cert=kube-apiserver.pem --key=kube-apiserver.key &> /dev/null &'
soon shown 'etcdctl clients'
finish_page
