# shellcheck shell=bash
# Runs the commands of a page of the manual on the hosts of `hosts.sh`, and compares their output with the page's.
# The caller sets `page` to the page's file, and `settings` to the timers of the members.
export ETCDCTL_COMMAND_TIMEOUT=15s ETCDCTL_DIAL_TIMEOUT=15s
heading=
touch compared

# Blocks in lists are indented.
awk '/^ +```[a-z]/ { indent = index($0, "`") - 1 } { print substr($0, indent + 1) } /^ +```$/ { indent = 0 }' "$page" > page.md
page=$PWD/page.md

# Makes `shown` search from this heading on.
section() { heading=$1; }

# Finds the first `sh` block that has a line with this beginning. Sets `commands` to that block, `expected` to the `text`
# block that follows it, and `place` to the number of the line between them.
find_block() { # BEGINNING
  place=$(awk -v heading="$heading" -v start="$1" '
    heading == "" || (/^#/ && substr($0, index($0, " ") + 1) == heading) { is_reached = 1 }
    /^```sh$/ { is_open = is_reached; next }
    is_open && index($0, start) == 1 { is_found = 1 }
    /^```$/ { if (is_found) { print NR; exit }; is_open = 0 }
    END { exit !is_found }' "$page") || { echo "no block with '$1' after '$heading'" >&2; return 1; }
  commands=$(head -n $((place - 1)) "$page" | tac | sed '/^```sh$/,$d' | tac | sed "${edit:-}")
  expected=$(sed -n "1,${place}d; $((place + 1))"'{/^```text$/!q; d}; /^```$/q; p' "$page")
}

# Leaves out log lines, and the padding of columns, whose width depends on their content.
normalize() { sed '/^{"level":/d; /^[^ ]*\tinfo\t/d; s/  */ /g; s/ $//'; }

# In a pattern, `…` replaces one or more characters.
matches() { # TEXT PATTERN
  local expression
  expression=$(normalize <<< "$2" | sed 's/[][\.*^$+?(){}|]/\\&/g; s/…/.+/g')
  [[ $(normalize <<< "$1") =~ ^$expression$ ]]
}

# Runs a block on the workstation or on a host, and leaves its output in the file `printed`. A block without a `text` block
# must be silent, and only one that shows a critical finding may fail. `edit` is a script for sed that fills in
# placeholders, and `answer` is the input.
shown() { # BEGINNING [ADDRESS]
  local place commands expected status=0
  find_block "$1" || return
  commands="{ $commands"$'\n'"} <<< '${answer:-}'"
  if [ $# = 2 ]; then on "$2" "$commands"; else eval "$commands"; fi &> printed || status=$?

  # A terminal shows the answer.
  sed -i "s|\[y/N\] |&${answer:-}\n|" printed
  printf '$ %s\n%s\n' "$1" "$(cat printed)"
  if ! matches "$(cat printed)" "$expected" || [[ $status != 0 && $expected != *CRITICAL* ]]; then
    printf 'The status is %s, and the page shows:\n%s\n' $status "$expected"
    return 1
  fi
  [ -z "$expected" ] || echo "$place" >> compared
}

# Runs a command that cannot be repeated, and that a busy machine must therefore not time out.
once() { ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s "$@"; }

prints() { # TEXT COMMAND...
  { "${@:2}" 2>&1 || true; } | grep -F -- "$1"
}

# Installs the members of machines.md, or the first `size` of them, with these further lines in settings.yml.
install_cluster() { # [SETTING...]
  local n members=()
  for n in $(seq "${size:-3}"); do members+=("m$n=10.0.0.$n"); done
  etcdutl init cluster "${members[@]}" --backup-url=file:///mnt/backup > /dev/null
  printf '%s\n' "$settings" 'backup-interval: 1s' "$@" >> cluster/settings.yml
  etcdutl init cluster > /dev/null
  for n in $(seq "${size:-3}"); do on "10.0.0.$n" "install -m 600 '$work'/cluster/m$n/* /etc/etcd/"; done
  . cluster/admin/env
}

start_cluster() { # [SETTING...]
  install_cluster "$@"
  start $(seq "${size:-3}")
  soon etcdctl endpoint health
  soon etcdutl backup verify
}

# Installs three members without TLS, as Go etcd can run them too. Their names are m1 to m3, or those in `names`.
install_plain_cluster() { # [SETTING...]
  local n name
  read -ra name <<< "- ${names:-m1 m2 m3}"
  for n in 1 2 3; do
    on "10.0.0.$n" 'rm -f /etc/etcd/*'
    configure $n "name: ${name[n]}" "data-dir: /var/lib/etcd/${name[n]}" "$settings" "$@" \
      'listen-client-urls: http://0.0.0.0:2379' "advertise-client-urls: http://10.0.0.$n:2379" \
      'listen-peer-urls: http://0.0.0.0:2380' "initial-advertise-peer-urls: http://10.0.0.$n:2380" \
      "initial-cluster: ${name[1]}=http://10.0.0.1:2380,${name[2]}=http://10.0.0.2:2380,${name[3]}=http://10.0.0.3:2380"
  done
  export ETCDCTL_ENDPOINTS=http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379
}

configure() { # NUMBER SETTING...
  printf '%s\n' "${@:2}" >> "hosts/10.0.0.$1/etc/etcd/etcd.conf.yml"
}

# Like `start`, with the program `go-etcd`.
start_go() { # NUMBER...
  mkdir -p go && ln -sf "$(command -v go-etcd)" go/etcd
  PATH=$PWD/go:$PATH start "$@"
}

wait_for_backup() {
  local revision
  revision=$(once etcdctl get / -w json | jq .header.revision)
  soon prints "a restore reaches revision $revision " etcdutl backup verify
}

erase() { # NUMBER...
  local n
  for n in "$@"; do on "10.0.0.$n" 'systemctl stop etcd; rm -rf /var/lib/etcd/*'; done
}

start() { # NUMBER...
  local n
  for n in "$@"; do on "10.0.0.$n" 'systemctl restart etcd'; done
}

# Fails unless the script has compared each output that the page shows.
finish_page() {
  [ "$(sort -u compared | wc -l)" = "$(grep -c '^```text$' "$page")" ]
  finish
}
