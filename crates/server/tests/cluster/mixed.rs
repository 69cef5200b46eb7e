//! Replaces the members of a Go etcd cluster by Balsa, and back, with the same data directories and under load.

use crate::harness::cluster::Cluster;
use crate::harness::load::Load;
use crate::harness::replace::replace_all;
use crate::harness::{balsa, reference_or_skip};

#[test]
fn members_of_a_go_cluster_are_replaced_by_balsa_and_back() {
    let Some(go) = reference_or_skip() else { return };
    let (ours, theirs) = (balsa(), go.etcd.clone());
    let mut cluster = Cluster::start(&[theirs.as_path(); 3], &[]);
    let load = Load::start(&cluster.endpoints());
    replace_all(&mut cluster, &load, &ours, &go.emulation_flags());
    replace_all(&mut cluster, &load, &theirs, &[]);
    let done = load.finish();
    cluster.wait_converged();
    println!("{} writes acknowledged, {} reads: linearizable", done.acknowledged, done.reads);
    assert!(done.acknowledged > 500 && done.reads > 500, "too few operations");
}
