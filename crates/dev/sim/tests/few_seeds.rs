//! Two seeds of each mode, as a part of `cargo test`.
use sim::{Cluster, Simulation};

#[test]
fn clusters_of_each_mode_keep_their_guarantees() {
    let modes: [fn(Cluster) -> Cluster; 6] = [
        |cluster| cluster,
        Cluster::with_sick_minority,
        Cluster::with_damage,
        Cluster::with_betrayal,
        Cluster::with_backup,
        Cluster::with_members_file,
    ];
    for mode in modes {
        let run = |seed| mode(Cluster::new(seed)).execute().unwrap_or_else(|failure| panic!("{failure}"));
        assert!(run(1).replies + run(2).replies > 0);
    }
}

#[test]
fn single_member_keeps_its_writes() {
    let run = |seed| Simulation::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
    assert!(run(1).crashes + run(2).crashes > 0);
}
