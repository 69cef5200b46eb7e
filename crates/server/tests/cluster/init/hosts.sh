# shellcheck shell=bash
# Test hosts at 10.0.0.N, each with its own network, /etc and /var/lib, and an imitation of systemd.
# This shell is the workstation. All hosts share /mnt.
set -E -o pipefail
export work=$PWD
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
trap 'echo "failed at ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
trap '[ $? = 0 ] || tail -n 15 "$work"/hosts/*/*.log >&2' EXIT

mkdir -p hosts mnt/backup
mount --bind mnt /mnt
mount -t tmpfs tmpfs /run
ip link add switch up type bridge
ip address add 10.0.0.100/24 dev switch

sudo() { "$@"; }
systemctl() {
  if [ "$1" != enable ] && [ -e "$host/etcd.pid" ]; then
    kill "$(cat "$host/etcd.pid")"
    flock "$host/etcd.pid" rm "$host/etcd.pid"
  fi
  if [ "$1" = enable ] || [ "$1" = restart ]; then
    # The member holds the lock until it exits.
    {
      flock --nonblock 9
      etcd --config-file=/etc/etcd/etcd.conf.yml &>> "$host/etcd.log" < /dev/null &
      echo $! > "$host/etcd.pid"
    } 9>> "$host/etcd.pid"
  fi
}
export -f sudo systemctl

create_host() { # ADDRESS
  mkdir -p "$work/hosts/$1"/{etc/etcd,lib/etcd,home}
  echo 'etcd:x:0:0::/:/bin/sh' > "$work/hosts/$1/etc/passwd"
  ip netns add "$1"
  ip link add "port${1##*.}" up master switch type veth peer eth0 netns "$1"
  nsenter --net="/run/netns/$1" sh -ec "ip address add $1/24 dev eth0; ip link set eth0 up; ip link set lo up"
}

on() { # ADDRESS COMMANDS
  [ -d "$work/hosts/$1" ] || create_host "$1"
  env -u ETCDCTL_ENDPOINTS -u ETCDCTL_CACERT -u ETCDCTL_CERT -u ETCDCTL_KEY host="$work/hosts/$1" \
    nsenter --net="/run/netns/$1" unshare --mount bash -ec \
    'mount --bind "$host/etc" /etc; mount --bind "$host/lib" /var/lib; cd "$host/home"; '"$2" < /dev/null
}

copy() { # FOLDER ADDRESS
  on "$2" "rm -rf ${1##*/}; cp -r '$work/$1' ."
}

# Runs the commands that the output of init in the file `printed` has for each machine.
follow() {
  local line address=
  while IFS= read -r line; do
    if [[ $line =~ ^On\ ([0-9.]+).*copy\ of\ (.*):$ ]]; then
      address=${BASH_REMATCH[1]}
      copy "${BASH_REMATCH[2]}" "$address"
    elif [[ $address && $line = '  '* ]]; then
      on "$address" "$line"
    else
      address=
    fi
  done < printed
}

# Runs the command that a step of --new-ca has printed for all members, on those with these numbers.
follow_step() {
  local n
  for n in "$@"; do
    copy "cluster/m$n" "10.0.0.$n"
    on "10.0.0.$n" "cd m$n; $(grep 'sudo install' printed)"
  done
}

# Copies the folder of a client to where the output of its first run has said.
install_client() { # NAME ADDRESS DIRECTORY
  copy "cluster/clients/$1" "$2"
  on "$2" "mkdir -p $3; install -m 600 $1/* $3"
}

init() { etcdutl init cluster "$@" | tee printed; }

# Fails unless init fails with this text, and leaves the folder as it is.
refused() { # TEXT ARGUMENT...
  local before
  before=$(find cluster -type f -exec cksum {} +)
  if etcdutl init cluster "${@:2}" &> refusal; then return 1; fi
  cat refusal
  grep -qF -- "$1" refusal && [ "$before" = "$(find cluster -type f -exec cksum {} +)" ]
}

fails() { ! "$@"; }

soon() {
  local end=$((SECONDS + 180))
  until "$@" &> "$work/attempt"; do
    [ $SECONDS -lt $end ] || { cat "$work/attempt" >&2; return 1; }
    sleep 0.5
  done
}

has_voters() { # NAME...
  [ "$(etcdctl member list | sed 's/.*true$/learner/' | cut -d, -f3 | sort | xargs)" = "$*" ]
}

finish() { echo 'the script is complete'; }
