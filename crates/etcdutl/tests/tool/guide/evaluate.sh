# shellcheck shell=bash
# The trial runs on the machine of m1, in a cluster of Go etcd 3.5. Then m3 becomes the voter.
install_plain_cluster
start_go 1 2 3
soon etcdctl endpoint health
once etcdctl put app/color blue
once etcdctl put app/size 3

once shown 'etcdctl snapshot save' 10.0.0.1
# The page shows only the standard output here.
edit='1i exec 2> /dev/null' once shown 'etcdutl snapshot restore' 10.0.0.1

# Each block runs in a new shell, so it needs the variables of the earlier ones.
trial=$work/hosts/10.0.0.1/home
export url=http://10.0.0.1 version=3.5.1 backup="--backup-url=file://$trial/backup --backup-key-file=backup.key"
# Go etcd adds a member only after all have been connected for five seconds.
soon etcdctl endpoint health
sleep 6
once shown 'etcdutl backup keygen' 10.0.0.1
soon prints '"go_comparisons"' on 10.0.0.1 "curl -s 'http://127.0.0.1:12381/health?detailed=true'"
soon shown 'etcdctl endpoint hashkv' 10.0.0.1
soon shown 'curl' 10.0.0.1
soon etcdutl backup list "file://$trial/backup" --key-file="$trial/backup.key"
once shown 'until etcdutl backup list' 10.0.0.1
soon shown 'etcdctl member list' 10.0.0.1
edit="s/ID/$(grep balsa printed | cut -d, -f1)/" once shown 'etcdctl member remove' 10.0.0.1

configure 3 'emulated-version: "3.5.1"'
start 3
soon etcdctl endpoint health
ln -s tools trial
soon shown 'trial/etcdctl'
finish_page
