# shellcheck shell=bash
# A running cluster gets two users for Patroni.
start_cluster
once shown 'etcdutl init cluster --client=patroni:'
once shown 'etcdutl init cluster --client=patroni-shop'
finish_page
