//! Attacks through the peer port by a client that knows the cluster id, and members that stop or restart during
//! requests. The cluster must keep its leader and its data.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::http::{self, Request, Response};
use etcd_client::{Client, LeaseGrantOptions, LockOptions};
use harness::cluster::Cluster;
use harness::{WAIT_MAX, long_tests_enabled};
use raft::{Index, MemberId, Message, MessageKind, Term};
use rustix::net::{AddressFamily, SocketType};

/// The peer port of a member, and what a client needs to send requests to it.
struct Target {
    port: u16,
    /// Source address of the connections.
    from: Ipv4Addr,
    id: String,
    cluster_id: String,
}

impl Target {
    fn new(cluster: &Cluster, at: usize) -> Target {
        let port = cluster.members[at].ports.peer;
        let cluster_id = http::cluster_id(port).expect("the cluster's id");
        Target { port, from: Ipv4Addr::LOCALHOST, id: cluster.member_id(at), cluster_id }
    }

    /// Sends a request in the name of the member `from`.
    fn send_request(&self, request: Request, from: &str, body: &[u8]) -> std::io::Result<TcpStream> {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        rustix::net::bind(&socket, &SocketAddrV4::new(self.from, 0))?;
        rustix::net::connect(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.port))?;
        let mut stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(WAIT_MAX))?;
        let request = request.peer(&self.cluster_id, from).headers(&[("X-Raft-To", &self.id)]);
        stream.write_all(&request.encode(body))?;
        Ok(stream)
    }

    /// Opens both kinds of streams in the name of the member `name`.
    fn dial_streams(&self, name: &str) -> [TcpStream; 2] {
        ["msgapp", "message"].map(|kind| {
            self.send_request(Request::new("GET", &format!("/raft/stream/{kind}/{name}")), name, b"")
                .expect("a stream")
        })
    }

    /// Sends a Raft message as a single request.
    fn send(&self, message: Message) {
        let message = Message { to: parse_id(&self.id), ..message };
        let body = wal::codec::encode_message(&message);
        let stream =
            self.send_request(Request::new("POST", "/raft"), &message.from.to_string(), &body).expect("sent");
        assert_eq!(Response::read(stream).expect("a response").status, 204);
    }
}

fn parse_id(text: &str) -> MemberId {
    MemberId(u64::from_str_radix(text, 16).expect("an id"))
}

fn term(cluster: &Cluster, at: usize) -> u64 {
    let status: serde_json::Value =
        serde_json::from_str(&cluster.ctl(at, &["endpoint", "status", "-w", "json"])).expect("JSON");
    status[0]["Status"]["raftTerm"].as_u64().expect("a term")
}

#[test]
fn messages_of_unknown_members_are_ignored_and_terms_are_limited() {
    let cluster = Cluster::start_balsa(3, &[]);
    let leader = cluster.leader();
    let before = term(&cluster, leader);
    let targets: Vec<Target> = (0..3).map(|at| Target::new(&cluster, at)).collect();
    let stranger =
        |kind, term| Message { kind, from: MemberId(0xbad), term: Term(term), ..Message::default() };
    for target in &targets {
        target.send(stranger(MessageKind::AppResp, before + 5));
        target.send(stranger(MessageKind::Heartbeat, before + 5));
        target.send(stranger(MessageKind::Heartbeat, u64::MAX));
        let context = bytes::Bytes::from_static(raft::CAMPAIGN_TRANSFER);
        let vote = stranger(MessageKind::Vote, before + 5);
        target.send(Message { context, index: Index(1 << 40), ..vote });
    }
    cluster.ctl(leader, &["put", "a", "1"]);
    assert_eq!((cluster.leader(), term(&cluster, leader)), (leader, before));

    // Messages in the name of a member cause a single election.
    let follower = &targets[cluster.follower()].id;
    for target in targets.iter().filter(|target| target.id != *follower) {
        let (kind, from, term) = (MessageKind::Heartbeat, parse_id(follower), Term(u64::MAX));
        target.send(Message { kind, from, term, ..Message::default() });
    }
    cluster.ctl(leader, &["put", "a", "2"]);
    let after = term(&cluster, cluster.leader());
    assert!(after > before && after < 1 << 40, "{after}");
}

/// Times puts at the leader of a two-member cluster, where each commit needs the follower.
fn time_puts(cluster: &Cluster, leader: usize, prefix: &str) -> Duration {
    let start = Instant::now();
    cluster.put_many(leader, prefix, 600);
    start.elapsed()
}

/// Opens streams in the name of the member `name` continuously while `work` runs.
fn with_forged_streams<T>(target: &Target, name: &str, work: impl FnOnce() -> T) -> T {
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut open, start) = (Vec::new(), Instant::now());
            // If `work` panics, the flag is not set.
            while !done.load(Ordering::Relaxed) && start.elapsed() < Duration::from_secs(60) {
                open.extend(target.dial_streams(name));
                if open.len() > 6 {
                    open.drain(..2);
                }
                std::thread::sleep(Duration::from_millis(30));
            }
        });
        let result = work();
        done.store(true, Ordering::Relaxed);
        result
    })
}

#[test]
fn forged_streams_do_not_divert_the_messages_of_a_follower() {
    let mut cluster = Cluster::start_balsa(2, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (target, name) = (Target::new(&cluster, leader), cluster.member_id(follower));
    let quiet = time_puts(&cluster, leader, "quiet");
    let attacked = with_forged_streams(&target, &name, || time_puts(&cluster, leader, "attacked"));

    // Streams from another host do not divert messages either, even if they are older than those of the follower.
    let target = Target { from: [127, 0, 0, 2].into(), ..target };
    let _older = target.dial_streams(&name);
    cluster.kill(follower);
    cluster.restart(follower);
    cluster.move_leader(leader);
    let reconnected = with_forged_streams(&target, &name, || time_puts(&cluster, leader, "reconnected"));
    println!("600 puts: {quiet:?}, with forged streams {attacked:?}, after a restart {reconnected:?}");
    if long_tests_enabled() {
        let bound = quiet * 4 + Duration::from_secs(1);
        assert!(attacked < bound, "{quiet:?} became {attacked:?}");
        assert!(reconnected < bound, "{quiet:?} became {reconnected:?} after a restart");
    }
}

#[test]
#[ignore = "slow: waits for timers"]
fn last_leader_stops_without_waiting_for_stopped_members() {
    for count in [2, 3] {
        let mut cluster = Cluster::start_balsa(count, &[]);
        cluster.ctl(0, &["put", "a", "1"]);
        let leader = cluster.leader();
        for at in (0..count).filter(|at| *at != leader) {
            cluster.kill(at);
        }
        let start = Instant::now();
        assert_eq!(cluster.stop(leader), None, "the signal ended the process");
        let took = start.elapsed();
        println!("of {count} members the last ended after {took:?}");
        // A leadership transfer may take up to 7 s.
        assert!(!long_tests_enabled() || took < Duration::from_secs(2), "{took:?}\n{}", cluster.log(leader));
    }
}

#[test]
fn lock_is_not_granted_to_an_expired_session_and_survives_a_new_leader() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    let leader = cluster.leader();
    let follower = cluster.follower();
    let endpoint = cluster.members[follower].ports.endpoint();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let scenario = async {
        let mut client = Client::connect([endpoint], None).await.expect("a client");
        for lease in 1..=3 {
            let id = Some(LeaseGrantOptions::new().with_id(lease));
            client.lease_grant(600, id).await.expect("a lease");
        }
        let lock = |lease| {
            let mut client = client.clone();
            let options = Some(LockOptions::new().with_lease(lease));
            async move { client.lock("job", options).await.map(|held| held.key().to_vec()) }
        };
        let held = lock(1).await.expect("the lock");
        let second = tokio::spawn(lock(2));
        let wait_for_keys = |count| {
            let mut client = client.clone();
            async move {
                let options = || Some(etcd_client::GetOptions::new().with_prefix().with_count_only());
                while client.get("job/", options()).await.expect("a count").count() != count {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        };
        wait_for_keys(2).await;
        let third = tokio::spawn(lock(3));
        wait_for_keys(3).await;
        client.lease_revoke(2).await.expect("revoked");
        // The error is returned before the session would get the lock.
        let error = second.await.expect("a result").expect_err("an error").to_string();
        assert!(error.contains("mutex: session is expired"), "{error}");
        assert!(!third.is_finished());
        cluster.kill(leader);
        let mut unlocked = client.unlock(held.clone()).await;
        while unlocked.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
            unlocked = client.unlock(held.clone()).await;
        }
        assert_eq!(third.await.expect("a result").expect("the lock"), b"job/3");
    };
    let ended = runtime.block_on(async { tokio::time::timeout(Duration::from_secs(60), scenario).await });
    ended.expect("no blocked call");
}
