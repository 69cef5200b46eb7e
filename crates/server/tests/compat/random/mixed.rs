//! A cluster of this build and another release, which executes steps.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use cluster::reference::Version;
use prost::Message;
use proto::{authpb, etcdserverpb as pb};
use tokio::runtime::Runtime;

use super::classes::{self, Class, Facts};
use super::requests::{self, Call, PASSWORD, call};
use super::steps::{Action, Caller, Keys, Op, Plan, ROLES, ROOT, Step, USERS};
use harness::cluster::Cluster;
use harness::grpc::{Connection, Transport};
use harness::{WAIT_MAX, balsa, client_runtime, go_etcd};

/// A member that misses this many entries needs a snapshot.
const LAG_ENTRIES: usize = 50;
const UNUSED_ROLE: &str = "unused";
/// In the form of variables, because older releases have no flag for the entries that a leader keeps.
const SETTINGS: [(&str, &str); 4] = [
    ("ETCD_BCRYPT_COST", "4"),
    ("ETCD_UNSAFE_NO_FSYNC", "true"),
    ("ETCD_SNAPSHOT_COUNT", "20"),
    ("ETCD_SNAPSHOT_CATCHUP_ENTRIES", "5"),
];

/// The response of a member, or the text of its error.
pub type Answer = Result<Bytes, String>;

#[derive(Debug, Default)]
pub struct Counts {
    pub accepted: usize,
    pub refused: usize,
    /// Steps of a known class.
    pub left_out: usize,
    pub restarts: usize,
    pub snapshots: usize,
    /// Comparisons in which a Balsa voter has found its keys equal to those of Go voters.
    pub comparisons: usize,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.accepted += other.accepted;
        self.refused += other.refused;
        self.left_out += other.left_out;
        self.restarts += other.restarts;
        self.snapshots += other.snapshots;
        self.comparisons += other.comparisons;
    }
}

pub struct Mixed {
    cluster: Cluster,
    runtime: Runtime,
    connections: [Option<Connection>; 3],
    is_other: [bool; 3],
    known: Vec<&'static Class>,
    /// The token of the last login of each user.
    tokens: BTreeMap<&'static str, String>,
    /// What the accepted requests have led to.
    pub revision: i64,
    pub compacted: i64,
    pub has_nospace: bool,
    pub has_auth: bool,
    counts: Counts,
}

impl Mixed {
    /// Starts the cluster of a plan. It does not leave out the class with the number `unlisted`.
    pub fn start(plan: &Plan, unlisted: Option<u64>) -> Mixed {
        let (other, own) = (go_etcd(), balsa());
        let is_other = [false, true, plan.has_two_others];
        let mut cluster =
            Cluster::unstarted(&is_other.map(|is| if is { other.etcd.as_path() } else { &own }), &[]);
        let secret = cluster.dir.path().join("jwt");
        std::fs::write(&secret, "a key for the tokens of this test").expect("a key file");
        for (member, is_other) in cluster.members.iter_mut().zip(is_other) {
            member.variables.extend(SETTINGS.map(|(name, value)| (name.into(), value.into())));
            member.flags.extend(if is_other { Vec::new() } else { other.emulation_flags() });
            let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
            member.flags.extend(plan.uses_jwt.then_some(jwt));
        }
        (0..3).for_each(|at| cluster.spawn(at));
        (0..3).for_each(|at| cluster.wait(at));

        let version = Version::of(&other.etcd).expect("a version");
        let is_listed =
            |number, class: &Class| !version.is_balsa && (class.affects)(version) && Some(number) != unlisted;
        let known = (1..).zip(classes::KNOWN).filter(|(number, class)| is_listed(*number, class));
        let mut mixed = Mixed {
            cluster,
            runtime: client_runtime(),
            connections: Default::default(),
            is_other,
            known: Vec::from_iter(known.map(|(_, class)| class)),
            tokens: BTreeMap::new(),
            revision: 1,
            compacted: 0,
            has_nospace: false,
            has_auth: false,
            counts: Counts::default(),
        };
        for (user, role) in USERS.into_iter().zip(ROLES).chain([(ROOT, ROOT)]) {
            for action in [Action::AddUser(user), Action::AddRole(role), Action::GrantRole { user, role }] {
                mixed.request(0, None, &action).expect("a response").expect("a new user");
            }
        }
        // With such a role, a Balsa voter compares its keys whenever there are writes. It must never find them wrong.
        mixed.request(0, None, &Action::AddRole(UNUSED_ROLE)).expect("a response").expect("a new role");
        for end in 0..13 {
            let perm =
                authpb::Permission { perm_type: 0, key: "a".into(), range_end: vec![b'b', end].into() };
            let grant = pb::AuthRoleGrantPermissionRequest { name: UNUSED_ROLE.into(), perm: Some(perm) };
            mixed
                .send(0, None, &call("Auth/RoleGrantPermission", grant))
                .expect("a response")
                .expect("a permission");
        }
        if plan.begins_with_auth {
            mixed.request(0, None, &Action::Auth(true)).expect("a response").expect("authentication");
        }
        mixed
    }

    pub fn counts(self) -> Counts {
        let count = |line: &str| (0..3).map(|at| self.cluster.log(at).matches(line).count()).sum();
        assert_eq!(count("differ from those of the Go voters"), 0, "an equal member has stopped serving");
        Counts {
            snapshots: count("received and saved database snapshot"),
            comparisons: count("equal those of a Go voter"),
            ..self.counts
        }
    }

    /// Executes a step, unless it belongs to a known class. Fails if a member does not respond.
    pub fn execute(&mut self, step: &Step) -> Result<(), String> {
        let at = step.member;
        match step.action {
            Action::Lead => return self.lead(at),
            Action::Restart { is_killed, lags } => return self.restart(at, is_killed, lags),
            _ => {}
        }
        let token = match step.caller {
            Caller::Nobody => None,
            Caller::Earlier(user) => self.tokens.get(user).cloned(),
            Caller::Fresh(user) => {
                let token = self.log_in(at, user)?;
                self.tokens.extend(token.clone().map(|token| (user, token)));
                token
            }
        };

        let facts = self.facts(step, token.as_deref())?;
        if self.known.iter().any(|class| (class.contains)(step, &facts)) {
            self.counts.left_out += 1;
        } else if self.request(at, token.as_deref(), &step.action)?.is_ok() {
            self.counts.accepted += 1;
        } else {
            self.counts.refused += 1;
        }
        Ok(())
    }

    fn facts(&mut self, step: &Step, token: Option<&str>) -> Result<Facts, String> {
        let mut has_failing_get = false;
        let mut granted_starts = Vec::new();
        match &step.action {
            Action::Op(txn @ Op::Txn { .. }) => {
                for get in txn.leaves().into_iter().filter(|op| matches!(op, Op::Get { .. })) {
                    has_failing_get |= self.request(step.member, token, &Action::Op(get.clone()))?.is_err();
                }
            }
            Action::Permit { role, .. } => {
                let root = self.log_in(0, ROOT)?;
                let get = call("Auth/RoleGet", pb::AuthRoleGetRequest { role: (*role).into() });
                let role: pb::AuthRoleGetResponse =
                    decode(self.send(0, root.as_deref(), &get)?.unwrap_or_default());
                granted_starts.extend(role.perm.iter().map(|permission| permission.key[0] - b'0'));
            }
            _ => {}
        }
        let is_through_other = self.is_other[step.member];
        Ok(Facts {
            is_through_other,
            has_nospace: self.has_nospace,
            has_auth: self.has_auth,
            has_failing_get,
            granted_starts,
        })
    }

    /// Sends the request of an action, and notes its effect.
    pub fn request(&mut self, at: usize, token: Option<&str>, action: &Action) -> Result<Answer, String> {
        let answer = self.send(at, token, &requests::of(action, self.revision))?;
        let Ok(response) = &answer else { return Ok(answer) };
        match *action {
            Action::Nospace(is_raised) => self.has_nospace = is_raised,
            Action::Auth(is_enabled) => self.has_auth = is_enabled,
            Action::Compact { age } => self.compacted = (self.revision - age).max(1),
            _ => {}
        }
        // Each response begins with a header.
        let header = decode::<pb::CompactionResponse>(response.clone()).header.unwrap_or_default();
        self.revision = self.revision.max(header.revision);
        Ok(answer)
    }

    /// Returns a token, unless authentication is off or the user does not exist.
    pub fn log_in(&mut self, at: usize, user: &str) -> Result<Option<String>, String> {
        if !self.has_auth {
            return Ok(None);
        }
        let login = call(
            "Auth/Authenticate",
            pb::AuthenticateRequest { name: user.into(), password: PASSWORD.into() },
        );
        // The member checks the password before it has applied the earlier entries.
        self.catch_up(at)?;
        Ok(self
            .send(at, None, &login)?
            .ok()
            .map(|response| decode::<pb::AuthenticateResponse>(response).token))
    }

    /// Waits until a member has applied all committed entries. It does that before it denies a read.
    pub fn catch_up(&mut self, at: usize) -> Result<(), String> {
        self.request(at, None, &Action::Op(Op::Get { keys: Keys::One(0), age: None })).map(drop)
    }

    /// Fails if the member does not respond.
    pub fn send(
        &mut self,
        at: usize,
        token: Option<&str>,
        (method, message): &Call,
    ) -> Result<Answer, String> {
        let port = self.cluster.members[at].ports.client;
        let connection = &mut self.connections[at];
        let answer = self.runtime.block_on(in_time(async {
            if connection.is_none() {
                *connection = Connection::try_open(port, Transport::Grpc).await;
            }
            connection.as_ref()?.first(&format!("/etcdserverpb.{method}"), token, message).await
        }));
        let Some(answer) = answer else {
            self.connections[at] = None;
            return Err(format!(
                "member {at} does not answer {method}\n{}",
                self.cluster.members[at].log_tail()
            ));
        };
        Ok(answer.map_err(|status| status.text))
    }

    fn lead(&mut self, at: usize) -> Result<(), String> {
        let root = self.log_in(at, ROOT)?;
        let status = self.send(at, root.as_deref(), &call("Maintenance/Status", ()))??;
        let target_id = decode::<pb::StatusResponse>(status).header.unwrap_or_default().member_id;
        let leader = self.cluster.leader();
        let root = self.log_in(leader, ROOT)?;
        self.send(
            leader,
            root.as_deref(),
            &call("Maintenance/MoveLeader", pb::MoveLeaderRequest { target_id }),
        )
        .map(drop)
    }

    fn restart(&mut self, at: usize, is_killed: bool, lags: bool) -> Result<(), String> {
        // An election would take seconds.
        let next = (at + 1) % 3;
        if self.cluster.leader() == at {
            self.lead(next)?;
        }
        self.connections[at] = None;
        // Lets the runtime close the connection, for which Go would wait.
        self.catch_up(next)?;
        if is_killed {
            self.cluster.kill(at)
        } else {
            _ = self.cluster.stop(at)
        }

        let root = self.log_in(next, ROOT)?;
        let no_change = Action::Op(Op::Delete { keys: Keys::One(0), prev_kv: false });
        for _ in 0..if lags { LAG_ENTRIES } else { 0 } {
            self.request(next, root.as_deref(), &no_change)??;
        }

        self.cluster.spawn(at);
        let start = Instant::now();
        while let Err(silence) = self.catch_up(at) {
            if !self.cluster.is_running(at) || start.elapsed() > WAIT_MAX {
                return Err(silence);
            }
            std::thread::sleep(cluster::pause_since(start));
        }
        self.counts.restarts += 1;
        Ok(())
    }
}

async fn in_time<T>(work: impl Future<Output = Option<T>>) -> Option<T> {
    tokio::time::timeout(WAIT_MAX, work).await.ok()?
}

pub fn decode<M: Message + Default>(response: Bytes) -> M {
    M::decode(response).expect("a response of this type")
}
