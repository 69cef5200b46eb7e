//! `--auto-bootstrap`: a member without data asks the others and answers them, until [`founding::decide`] lets it start.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use grpc::connections::Limits;
use grpc::http1::{Http1Connection, ResponseFuture};
use grpc::server::{Server, Service};
use http::{Request, StatusCode};
use membership::{List, Report, State};
use parking_lot::Mutex;
use replica::founding::{self, Answer, Step};
use replica::{FirstStart, Ids};
use settings::{ClusterState, Settings};
use store::Member;
use tokio::sync::watch;

use super::listed::Waiter;
use super::waiting::{announce, restore_token};
use super::{Error, StartError, join, new_cluster, old_peers, own_member};
use crate::listeners::BoundListener;
use crate::members_file;
use crate::peer::client::Dialer;
use crate::peer::identity::{self, header_str};
use crate::peer::rpc_client::Cluster;
use crate::probes::Probes;

/// Pause before each round of questions. A cluster that lists this member calls it several times meanwhile.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which the own objection is checked again, and the reason for waiting is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const CALLERS_MAX: usize = 16;
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Begins the body of [`Answer::Empty`]. The cluster id follows.
const EMPTY: &str = "empty, and ready to found cluster ";

/// See [`crate::Hooks::backup_has_history`].
pub type BackupProbe = Arc<dyn Fn() -> BackupContent + Send + Sync>;

/// What a member without data finds in its backup.
pub enum BackupContent {
    /// It can be read and written, and no cluster has written to it. Or none is configured.
    Empty,
    /// A cluster has written to it.
    History { last_timeline: u64 },
    /// It cannot be read or written, for this reason.
    Unusable(String),
}

/// This member's reason against a new cluster.
#[derive(Clone)]
enum Objection {
    /// It can end without a change of this member's settings or files.
    Temporary(String),
    /// Only the operator or a running cluster can end it.
    Lasting(String),
}

impl Objection {
    fn text(&self) -> &str {
        match self {
            Objection::Temporary(text) | Objection::Lasting(text) => text,
        }
    }
}

/// What the peer port of a waiting member says and hears.
struct Lobby {
    objection: Option<Objection>,
    /// Whether there is a database without a log.
    has_database: bool,
    /// The last timeline of the backup, if that is known to have one.
    last_timeline: Option<u64>,
    /// The members that have called since the last round, with their URLs.
    callers: BTreeMap<String, Vec<String>>,
}

/// Waits until the member may start. Returns how, and the members of a cluster that it joins. `list` is that of
/// `--members-file`.
pub async fn wait(
    config: &Settings,
    list: Option<&List>,
    dialer: &Dialer,
    listeners: &[BoundListener],
    limits: Limits,
    backup: &BackupProbe,
    probes: &Probes,
) -> Result<(FirstStart, Vec<Member>), StartError> {
    let (initial, _) = new_cluster(config)?;
    let cluster = initial::cluster_id(&initial);
    let objection = Some(Objection::Temporary(
        "it is checking its backup; if this lasts, check the store of backup-url".into(),
    ));
    let lobby = Arc::new(Mutex::new(Lobby {
        objection,
        has_database: database_has_entries(config),
        last_timeline: None,
        callers: BTreeMap::new(),
    }));
    let (stop, stopping) = watch::channel(false);
    let server = Server::start("lobby", 1, limits, Arc::default(), stopping, |_| ())?;
    for BoundListener { listener, security } in listeners {
        let lobby = lobby.clone();
        let name = config.name.clone();
        let list = list.map(List::to_string);
        let handler = move |request: Request<_>, _: &Arc<Http1Connection>| -> ResponseFuture {
            let mut lobby = lobby.lock();
            if request.uri().path() == members_file::REPORT_PATH {
                let state = if lobby.has_database { State::Incomplete } else { State::Empty };
                return Box::pin(std::future::ready(match list.clone() {
                    None => grpc::page::not_found(),
                    list => members_file::respond(&Report { name: name.clone(), list, state }),
                }));
            }
            if let Some((id, urls)) = identity::sender_of(request.headers())
                && lobby.callers.len() < CALLERS_MAX
            {
                lobby.callers.insert(format!("member {id}"), urls);
            }
            let answer = match &lobby.objection {
                Some(objection) => objection.text().to_owned(),
                None => format!("{EMPTY}{cluster:x}"),
            };
            let mut response = grpc::page::text_response(StatusCode::SERVICE_UNAVAILABLE, answer);
            identity::add_member_name(response.headers_mut(), &name);
            Box::pin(std::future::ready(response))
        };
        let service = Service {
            http1: Arc::new(handler),
            http2: None,
            http2_requires_tls: false,
            security: security.clone(),
        };
        server.listen(listener.try_clone()?, service);
    }
    // A backup that hangs must not keep this member from joining a cluster.
    let plan = tokio::select! {
        plan = ask_until_decided(config, list, dialer, &lobby, probes) => plan,
        never = update_objection(config, &initial, &lobby, backup) => match never {},
    };
    stop.send_replace(true);
    Ok(plan?)
}

async fn ask_until_decided(
    config: &Settings,
    list: Option<&List>,
    dialer: &Dialer,
    lobby: &Mutex<Lobby>,
    probes: &Probes,
) -> Result<(FirstStart, Vec<Member>), Error> {
    let (initial, member) = new_cluster(config)?;
    let (own, cluster) = (own_member(&initial, config)?, initial::cluster_id(&initial));
    // A cluster that has called once still exists when it stops calling, as it does between a removal and an addition.
    let mut clusters = BTreeMap::new();
    let mut waiter = match list {
        Some(list) => Some(Waiter::new(config, list).await),
        None => None,
    };
    loop {
        let begun = Instant::now();
        let mut logged = String::new();
        while begun.elapsed() < REPEAT_INTERVAL {
            tokio::time::sleep(ROUND_PAUSE).await;
            let listed = initial
                .iter()
                .filter(|other| other.id != member)
                .map(|other| (other.name.trim().to_owned(), other.peer_urls.clone()));
            let mut callers = std::mem::take(&mut lobby.lock().callers);
            callers.extend(clusters.clone());
            let called = callers
                .clone()
                .into_iter()
                .map(|(name, urls)| (name, identity::callable(&own.peer_urls, urls)));
            let called = join_all(called.map(async |(name, urls)| (name, ask(dialer, &urls).await.answer)));
            let listed = join_all(listed.map(async |(name, urls)| (name, ask(dialer, &urls).await)));
            let (mut answers, replies) = tokio::join!(called, listed);
            for ((name, urls), (_, answer)) in callers.into_iter().zip(&mut answers) {
                match answer {
                    Answer::Runs { .. } if clusters.len() < CALLERS_MAX => _ = clusters.insert(name, urls),
                    Answer::Objects(reason) | Answer::Silent(reason) if clusters.contains_key(&name) => {
                        reason.push_str("; if its cluster is gone for good, restart this member");
                    }
                    _ => {}
                }
            }
            for (name, Reply { sender, answer }) in replies {
                answers.extend(founding::attribute(&name, sender.as_deref(), answer));
            }

            let objection = lobby.lock().objection.clone();
            let step = founding::decide(own, cluster, objection.as_ref().map(Objection::text), &answers);
            let reason = match step {
                Step::Found => return Ok((FirstStart::Create(Ids { member, cluster }, initial), Vec::new())),
                Step::Join(ids, members) => {
                    let joined = Cluster { id: ids.cluster, members };
                    old_peers::refuse(&joined.members, config, dialer).await?;
                    if join::is_compatible(&joined, ids.member, config, dialer).await {
                        return Ok((FirstStart::Join(ids), joined.members));
                    }
                    "the cluster that lists this member has no version yet, or an incompatible one; run 'etcdctl \
                     diagnostic'. If the others were restored, restore here too. To found a cluster with Go etcd or an \
                     earlier Balsa, start once without --auto-bootstrap".into()
                }
                // Nobody can change this outcome but the operator.
                Step::Wait(reason)
                    if answers.is_empty()
                        && list.is_none()
                        && matches!(objection, Some(Objection::Lasting(_))) =>
                {
                    return Err(Error::Config(reason));
                }
                Step::Wait(reason) => {
                    let has_cluster = answers.iter().any(|(_, answer)| matches!(answer, Answer::Runs { .. }));
                    let restorable = lobby.lock().last_timeline.filter(|_| !has_cluster);
                    match &mut waiter {
                        Some(waiter) => waiter.round(dialer, restorable).await.unwrap_or(reason),
                        None => reason,
                    }
                }
            };
            if reason != logged {
                announce(config, probes, &reason);
                logged = reason;
            }
        }
    }
}

/// Keeps the objection in `lobby` up to date.
async fn update_objection(
    config: &Settings,
    initial: &[Member],
    lobby: &Mutex<Lobby>,
    backup: &BackupProbe,
) -> Infallible {
    loop {
        let has_database = database_has_entries(config);
        lobby.lock().has_database = has_database;
        let content = async {
            let content = inspect_backup(backup).await;
            lobby.lock().last_timeline = match content {
                BackupContent::History { last_timeline } => Some(last_timeline),
                BackupContent::Empty | BackupContent::Unusable(_) => None,
            };
            content
        };
        let objection = find_objection(config, initial, has_database, content).await;
        lobby.lock().objection = objection;
        tokio::time::sleep(REPEAT_INTERVAL).await;
    }
}

async fn find_objection(
    config: &Settings,
    initial: &[Member],
    has_database: bool,
    backup: impl Future<Output = BackupContent>,
) -> Option<Objection> {
    if config.initial_cluster_state != ClusterState::New {
        let last_resort = match backup.await {
            BackupContent::Empty => String::new(),
            BackupContent::History { last_timeline } => {
                format!(". If none of them has data, {}", restore_advice(config, last_timeline))
            }
            BackupContent::Unusable(error) => {
                format!(". If none of them has data, you need the backup, which cannot be used: {error}")
            }
        };
        let first_start = match initial {
            [_] => {
                ". If they have removed this one, add it again. If the cluster has never run, start once with 'new'"
            }
            _ if !config.members_file.is_empty() => {
                ". If the cluster has never run, restart all members with 'new' (Helm: the value 'clusterState')"
            }
            _ => "",
        };
        return Some(Objection::Temporary(format!(
            "initial-cluster-state is 'existing', and no cluster answers; start the other members{first_start}{last_resort}"
        )));
    }
    if has_database {
        return Some(Objection::Lasting(format!(
            "there is a database, but no log in {}; mount its volume. If the log is lost, and this was the only member, run \
             '{} --in-place'",
            config.wal_path().display(),
            super::data_dir(&(Arc::new(disk::OsDisk) as _), config).salvage_command()
        )));
    }
    if let Some(other) = other_data_dir(Path::new(&config.data_dir), &config.name, initial) {
        return Some(Objection::Lasting(format!(
            "{} is empty, but {} has the data of a member; set data-dir to that, or move it out of {} to begin anew",
            config.data_dir,
            other.display(),
            disk::parent(Path::new(&config.data_dir)).display()
        )));
    }
    match backup.await {
        BackupContent::Empty => None,
        BackupContent::History { last_timeline } => Some(Objection::Lasting(format!(
            "the backup has the history of a cluster; {}, or set another backup-url to begin anew",
            restore_advice(config, last_timeline)
        ))),
        BackupContent::Unusable(error) => Some(Objection::Temporary(format!(
            "the backup may have the history of a cluster, but cannot be used: {error}. Mount its share or restore the \
             access, and this member goes on. To begin without it, remove backup-url"
        ))),
    }
}

async fn inspect_backup(backup: &BackupProbe) -> BackupContent {
    let backup = backup.clone();
    let content = tls::blocking::run(move || backup()).await;
    content.unwrap_or_else(|| BackupContent::Unusable("no thread is available".into()))
}

fn restore_advice(config: &Settings, last_timeline: u64) -> String {
    let file = config.redacted_flags.get("config-file").filter(|file| !file.is_empty());
    let settings = file.map_or("--help".into(), |file| format!("--config-file={file}"));
    let token = restore_token(last_timeline);
    format!("stop all members and run 'etcdutl backup restore {settings} {token}' on each")
}

/// An interrupted first start leaves a database without entries.
fn database_has_entries(config: &Settings) -> bool {
    let options = backend::Options { read_only: true, map_min_bytes: 0, ..backend::Options::default() };
    let backend = backend::Backend::open(Arc::new(disk::OsDisk), &config.db_path(), options);
    match backend {
        Ok(backend) => !store::Inspection::of(&backend).is_ok_and(|database| database.index == 0),
        Err(_) => config.db_path().metadata().is_ok_and(|file| file.len() > 0),
    }
}

/// Returns a data directory beside, above or below `own`, as a change of the settings leaves it.
fn other_data_dir(own: &Path, name: &str, initial: &[Member]) -> Option<PathBuf> {
    let parent = disk::parent(own);
    let siblings = std::fs::read_dir(parent).ok()?.flatten().map(|entry| entry.path());
    // One that cannot be read counts if it has a name that the package or `init` gives.
    let has_usual_name =
        |dir: &Path| dir.ends_with("default") || initial.iter().any(|member| dir.ends_with(&member.name));
    // Several members can share a machine, each in a directory of its name.
    let is_of_peer =
        |dir: &Path| !dir.ends_with(name) && initial.iter().any(|member| dir.ends_with(&member.name));
    siblings
        .filter(|dir| dir.file_name() != own.file_name() && !is_of_peer(dir))
        .chain([parent.to_owned(), own.join(name), own.join("default")])
        .find(|dir| dir.join("member/snap/db").try_exists().unwrap_or_else(|_| has_usual_name(dir)))
}

/// An answer, and the name of the member that has given it.
struct Reply {
    sender: Option<String>,
    answer: Answer,
}

async fn ask(dialer: &Dialer, urls: &[String]) -> Reply {
    let mut problem = String::from("it has no usable peer URL");
    for url in urls {
        match ask_at(dialer, url).await {
            Ok(reply) => return reply,
            Err(error) => problem = error.to_string(),
        }
    }
    Reply { sender: None, answer: Answer::Silent(problem) }
}

async fn ask_at(dialer: &Dialer, url: &str) -> Result<Reply, StartError> {
    let request = members_file::question("/members");
    let response = dialer.request(url, request, ANSWER_BYTES_MAX, TIMEOUT).await?;
    let sender = identity::member_name(response.headers()).map(str::to_owned);
    if response.status() != StatusCode::OK {
        let text = String::from_utf8_lossy(response.body());
        let answer = match text.strip_prefix(EMPTY) {
            Some(cluster) => Answer::Empty(u64::from_str_radix(cluster, 16)?),
            None => Answer::Objects(text.to_string()),
        };
        return Ok(Reply { sender, answer });
    }
    let members: Option<Vec<Member>> = serde_json::from_slice(response.body())?;
    let answer = Answer::Runs {
        cluster: u64::from_str_radix(header_str(response.headers(), identity::CLUSTER_ID), 16)?,
        members: members.filter(|members| !members.is_empty()).ok_or("it is still starting")?,
        began_empty: header_str(response.headers(), identity::ORIGIN) == wal::origin::EMPTY,
    };
    Ok(Reply { sender, answer })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_directory_of_the_member_is_found_and_that_of_a_peer_is_not() {
        let root = tempfile::tempdir().unwrap();
        let parent = root.path().join("etcd");
        std::fs::create_dir_all(parent.join("m1/member/snap")).unwrap();
        std::fs::write(parent.join("m1/member/snap/db"), "").unwrap();
        let initial = ["m1", "m2"].map(|name| Member { name: name.into(), ..Member::default() });
        for own in [parent.join("data"), parent.clone()] {
            assert_eq!(other_data_dir(&own, "m1", &initial), Some(parent.join("m1")));
            assert_eq!(other_data_dir(&own, "m2", &initial), None);
        }
    }
}
