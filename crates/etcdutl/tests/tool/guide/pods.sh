# shellcheck shell=bash
# Imitates the pods of the Helm chart: NAME-0 to NAME-2 are the hosts 10.0.0.1 to 10.0.0.3. `deploy/helm/events` has real ones.
echo secret > root.password

# Installs members with the chart's settings, except for the names of hosts and TLS between peers.
install_pods() { # NAME [SETTING...]
  local n
  names="$1-0 $1-1 $1-2" install_plain_cluster 'auto-repair: true' \
    'auto-compaction-mode: periodic' 'auto-compaction-retention: 1h' "${@:2}"
  for n in 0 1 2; do echo "$1-$n=http://10.0.0.$((n + 1)):2380"; done > members
  sed -i 's,^data-dir: .*,data-dir: /var/lib/etcd/data,' hosts/*/etc/etcd/etcd.conf.yml
}

# What `kubectl` itself prints is replaced by one line, which a page can only show as `…`.
kubectl() {
  case $1 in
    exec)
      local input=/dev/null
      if [[ $2 = -i* ]]; then input=$work/input && cat > "$input" && shift; fi
      on "10.0.0.$((${2##*-} + 1))" "$(printf '%q ' "${@:4}") < '$input'"
      ;;
    logs) cat "hosts/10.0.0.$((${2##*-} + 1))/etcd.log" || true ;;
    get) if [ "$2" = configmap ]; then cat members; else printf secret | base64; fi ;;
    port-forward)
      echo 'Forwarding from 127.0.0.1:2379'
      exec etcd gateway start --listen-addr=127.0.0.1:2379 --endpoints=10.0.0.1:2379 2> /dev/null
      ;;
    wait) soon etcdctl endpoint health && echo 'output of kubectl' ;;
    *) return 1 ;;
  esac
}
