# shellcheck shell=bash
# A new cluster waits for its third member.
install_cluster
start 1 2
soon shown 'etcdctl diagnostic'
start 3
soon shown 'etcdctl status'
finish_page
