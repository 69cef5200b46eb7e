# shellcheck shell=bash
# Another program fills the volume of m3.
create_host 10.0.0.3
mount -t tmpfs -o size=200m tmpfs hosts/10.0.0.3/lib
start_cluster
junk=hosts/10.0.0.3/lib/junk
leave_free() { fallocate -l $(($(df -B1 --output=avail ${junk%/*} | tail -n 1) - $1)) $junk; }

leave_free 8000000
soon shown 'etcdctl status'
cat /dev/zero >> $junk || true
head -c 200000 /dev/zero | tr '\0' x > value
until grep -q 'No space left on device' hosts/10.0.0.3/etcd.log; do etcdctl put big < value || true; done

rm $junk
soon flock --nonblock hosts/10.0.0.3/etcd.pid rm hosts/10.0.0.3/etcd.pid
shown 'sudo systemctl restart' 10.0.0.3
soon fails prints 'The disk of m3' etcdctl status
section 'Check that it is over'
soon shown 'etcdctl status'
finish_page
