//! The timers of a member that has had nothing to do.

use super::*;

#[test]
fn idle_follower_keeps_probing_at_one_pace() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    let probes = [(); 3].map(|()| {
        let tick = |_| {
            (1..=3).for_each(|id| cluster.feed(id, [Input::Tick]));
            cluster.settle().get(&MessageKind::ReadIndex).copied().unwrap_or(0)
        };
        (0..1000).map(tick).sum::<usize>()
    });
    assert!(probes[2] > 4 && probes[2].abs_diff(probes[1]) <= 2, "{probes:?}");
}

#[test]
fn idle_time_does_not_count_as_a_hang_of_the_store() {
    let mut cluster = Cluster::with_config(|config| Config { backlog_bytes_max: 100, ..config });
    cluster.elect(1);
    cluster.tick_all(100);
    cluster.hung_stores = vec![2];
    cluster.feed(1, (0..100).map(proposal));
    cluster.settle();
    let answers_heartbeat = |cluster: &mut Cluster| {
        cluster.feed(1, [Input::Tick]);
        let sent = std::mem::take(&mut cluster.network).into_iter();
        let heartbeats = sent.filter(|message| (message.kind, message.to.0) == (MessageKind::Heartbeat, 2));
        cluster.feed(2, heartbeats.map(Input::Message));
        cluster.settle().contains_key(&MessageKind::HeartbeatResp)
    };
    assert!(answers_heartbeat(&mut cluster));
    cluster.tick_all(25);
    assert!(!answers_heartbeat(&mut cluster));
}
