# shellcheck shell=bash
# Checks what init prints. The test `init::nightly_manual_…` of the server also follows these steps with running members.
install_cluster
cp -a cluster first
begin_again() { rm -r cluster && cp -a first cluster; }

shown 'etcdutl init cluster m4=10.0.0.4 --remove'
begin_again
shown 'etcdutl init cluster m4=10.0.0.4 m5'
shown 'etcdutl init cluster --remove'
shown 'etcdutl init cluster --revoke'
begin_again
shown 'etcdutl init cluster --forget'
finish_page
