//! Clients of a cluster whose members are killed, paused and disconnected must see linearizable registers, and watchers
//! must see each event once and in order.

use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::load::Load;
use harness::small_disk::SmallDisk;
use harness::{WAIT_MAX, long_tests_enabled, or_fail};

/// Number of the member with a small disk.
const SMALL_DISK_MEMBER: usize = 0;
/// Old revisions are compacted, but not before disconnected watchers have read them.
const FLAGS: [&str; 3] =
    ["--auto-compaction-mode=revision", "--auto-compaction-retention=20000", "--max-wals=2"];

/// Duration of a fault. It is longer than an election.
const FAULT_DURATION: Duration = Duration::from_secs(3);
/// Maximum time without an acknowledged write during a fault and after it, checked with `BALSA_LONG=1`.
const GAP_MAX: Duration = Duration::from_secs(10);

/// A fault, and how to end it.
type Fault = (&'static str, fn(&mut Cluster), fn(&mut Cluster));

fn choose_member(cluster: &Cluster, want_leader: bool) -> usize {
    if want_leader { cluster.leader() } else { cluster.follower() }
}

const FAULTS: &[Fault] = &[
    (
        "leader killed",
        |c| {
            let at = choose_member(c, true);
            c.kill(at);
        },
        restart_all,
    ),
    (
        "follower killed",
        |c| {
            let at = choose_member(c, false);
            c.kill(at);
        },
        restart_all,
    ),
    (
        "leader cut off",
        |c| {
            let at = choose_member(c, true);
            c.links().isolate(at);
        },
        heal,
    ),
    (
        "leader's messages lost",
        |c| {
            let at = choose_member(c, true);
            (0..3).filter(|to| *to != at).for_each(|to| c.links().cut(at, to));
        },
        heal,
    ),
    (
        "messages to the leader lost",
        |c| {
            let at = choose_member(c, true);
            (0..3).filter(|from| *from != at).for_each(|from| c.links().cut(from, at));
        },
        heal,
    ),
    (
        "follower cut off",
        |c| {
            let at = choose_member(c, false);
            c.links().isolate(at);
        },
        heal,
    ),
    (
        "leader paused",
        |c| {
            let at = choose_member(c, true);
            c.signal(at, "-STOP");
            c.paused = Some(at);
        },
        resume,
    ),
    (
        "leader stopped",
        |c| {
            let at = choose_member(c, true);
            c.stop(at);
        },
        restart_all,
    ),
    ("all killed", |c| (0..3).for_each(|at| c.kill(at)), restart_all),
];

/// Faults that need a member with a small disk.
const DISK_FAULTS: &[Fault] = &[
    (
        "leader's disk full",
        |c| {
            c.move_leader(SMALL_DISK_MEMBER);
            fill(c);
        },
        free_disk,
    ),
    (
        "follower's disk full",
        |c| {
            c.move_leader(SMALL_DISK_MEMBER + 1);
            fill(c);
        },
        free_disk,
    ),
];

/// A member exits after a failed write, because the state of the disk is unknown. It must keep all acknowledged writes.
#[allow(clippy::print_stdout, reason = "shown if the test fails")]
fn fill(cluster: &mut Cluster) {
    cluster.disk().fill();
    // Writes that fit into allocated space still succeed.
    let large_value = "x".repeat(64 << 10);
    let until = Instant::now() + WAIT_MAX;
    while cluster.is_running(SMALL_DISK_MEMBER) && Instant::now() < until {
        // Fails if the leader has ended.
        cluster.ctl_of(&[SMALL_DISK_MEMBER + 1], &["put", "long", &large_value]);
    }
    assert_eq!(cluster.wait_exit(SMALL_DISK_MEMBER), Some(1), "{}", cluster.log(SMALL_DISK_MEMBER));
    let log = cluster.log(SMALL_DISK_MEMBER);
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains("\"fatal\"") && last.contains("No space left on device"), "{log}");
    println!("{last}");
}

fn free_disk(cluster: &mut Cluster) {
    cluster.disk().free();
    restart_all(cluster);
}

fn restart_all(cluster: &mut Cluster) {
    let stopped: Vec<usize> = (0..3).filter(|at| !cluster.is_started(*at)).collect();
    stopped.iter().for_each(|at| cluster.spawn(*at));
    stopped.iter().for_each(|at| cluster.wait(*at));
}

fn heal(cluster: &mut Cluster) {
    cluster.links().heal();
}

fn resume(cluster: &mut Cluster) {
    if let Some(at) = cluster.paused.take() {
        cluster.signal(at, "-CONT");
    }
}

/// Times without an acknowledged write for each kind of fault.
type Gaps = Vec<(&'static str, Vec<Duration>)>;

fn table(gaps: &Gaps) -> String {
    let row = |(what, gaps): &(&str, Vec<Duration>)| {
        let mut seconds: Vec<f64> = gaps.iter().map(Duration::as_secs_f64).collect();
        seconds.sort_by(f64::total_cmp);
        let longest = seconds.last()?;
        let (times, median) = (seconds.len(), seconds[seconds.len() / 2]);
        Some(format!("{what:28} {times:5} {median:9.2} {longest:9.2}"))
    };
    let head = format!("{:28} {:>5} {:>9} {:>9}", "fault", "times", "median s", "longest s");
    std::iter::once(head).chain(gaps.iter().filter_map(row)).collect::<Vec<_>>().join("\n")
}

#[test]
#[ignore = "external: user namespaces"]
fn cluster_is_linearizable_under_faults() {
    let _alone = cluster::timers::alone();
    let mut cluster = Cluster::unstarted_with_links(3, &FLAGS);
    cluster.attach(SmallDisk::in_memory(&cluster.members[SMALL_DISK_MEMBER].data_dir));
    or_fail(cluster.start_all());
    let pause = if long_tests_enabled() { Duration::from_millis(10) } else { Duration::ZERO };
    let load = Load::paced(&cluster.endpoints(), pause);
    let mut gaps: Gaps = FAULTS.iter().chain(DISK_FAULTS).map(|(what, ..)| (*what, Vec::new())).collect();
    let start = Instant::now();
    let is_over = || long_tests_enabled() && start.elapsed() > Duration::from_secs(3600);
    for round in 0.. {
        let faults = FAULTS.iter().chain(DISK_FAULTS).zip(&mut gaps);
        for ((what, begin, end), (_, gaps)) in faults.take_while(|_| !is_over()) {
            let from = Instant::now();
            begin(&mut cluster);
            std::thread::sleep(FAULT_DURATION);
            end(&mut cluster);
            load.wait_for_writes(&cluster);
            let gap = load.longest_gap(from);
            println!("round {round}, {what}: {:.2} s without a write", gap.as_secs_f64());
            assert!(
                !long_tests_enabled() || gap < GAP_MAX,
                "{what}: no write for {gap:?}\n{}",
                cluster.logs()
            );
            gaps.push(gap);
        }
        if !long_tests_enabled() || is_over() {
            break;
        }
    }
    println!("{:.0} s of faults\n{}", start.elapsed().as_secs_f64(), table(&gaps));
    load.wait_for_total(500);
    let done = load.finish();
    cluster.wait_converged();
    println!("{} writes acknowledged, {} reads: linearizable", done.acknowledged, done.reads);
}
