//! Looks for a reason against a new cluster in the settings, on the disk and in the backup of a member without a log.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lifecycle::wait::{Blocker, Files, Restorable, Situation};
use parking_lot::Mutex;
use settings::{ClusterState, Config};
use store::Member;
use upkeep::{BackupContent, BackupProbe};

use crate::rescue::restore_token;

const INTERVAL: Duration = Duration::from_secs(10);

/// Returns the blocker that holds until the first check has ended.
pub(crate) fn unchecked() -> Blocker {
    Blocker::Temporary("it is checking its backup; if this lasts, check the store of backup-url".into())
}

/// Keeps the files, the backup and the blocker in `situation` up to date.
pub(crate) async fn keep_updated(
    config: &Config,
    situation: &Mutex<Situation>,
    backup: &BackupProbe,
) -> Infallible {
    if situation.lock().new_cluster.is_none() {
        std::future::pending::<()>().await;
    }

    let initial = super::initial_members(config).unwrap_or_default();
    loop {
        let files = files_without_log(config);
        let has_database = files == Files::Incomplete;
        situation.lock().files = files;

        let content = async {
            let content = inspect_backup(backup).await;
            situation.lock().backup = match content {
                BackupContent::History { last_timeline } => {
                    Some(Restorable { url: config.backup.url.clone(), timeline: last_timeline })
                }
                BackupContent::Empty | BackupContent::Unusable(_) => None,
            };
            content
        };
        let blocker = find_blocker(config, &initial, has_database, content).await;
        situation.lock().blocker = blocker;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the reason why this member must not bootstrap a cluster, if there is one.
async fn find_blocker(
    config: &Config,
    initial: &[Member],
    has_database: bool,
    backup: impl Future<Output = BackupContent>,
) -> Option<Blocker> {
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
        return Some(Blocker::Temporary(format!(
            "initial-cluster-state is 'existing', and no cluster answers; start the other members{first_start}{last_resort}"
        )));
    }

    if has_database {
        return Some(Blocker::Lasting(format!(
            "there is a database, but no log in {}; mount its volume. If the log is lost, and this was the only member, run \
             '{} --in-place'",
            config.wal_path().display(),
            super::data_dir(&(Arc::new(disk::OsDisk) as _), config).salvage_command()
        )));
    }

    if let Some(other) = other_data_dir(Path::new(&config.data_dir), &config.name, initial) {
        return Some(Blocker::Lasting(format!(
            "{} is empty, but {} has the data of a member; set data-dir to that, or move it out of {} to begin anew",
            config.data_dir,
            other.display(),
            disk::parent(Path::new(&config.data_dir)).display()
        )));
    }

    match backup.await {
        BackupContent::Empty => None,
        BackupContent::History { last_timeline } => Some(Blocker::Lasting(format!(
            "the backup has the history of a cluster; {}, or set another backup-url to begin anew",
            restore_advice(config, last_timeline)
        ))),
        BackupContent::Unusable(error) => Some(Blocker::Temporary(format!(
            "the backup may have the history of a cluster, but cannot be used: {error}. Mount its share or restore the \
             access, and this member goes on. To begin without it, remove backup-url"
        ))),
    }
}

async fn inspect_backup(backup: &BackupProbe) -> BackupContent {
    let backup = backup.clone();
    let content = nonblocking::blocking::run(move || backup()).await;
    content.unwrap_or_else(|| BackupContent::Unusable("no thread is available".into()))
}

fn restore_advice(config: &Config, last_timeline: u64) -> String {
    let file = config.redacted_flags.get("config-file").filter(|file| !file.is_empty());
    let settings = file.map_or("--help".into(), |file| format!("--config-file={file}"));
    let token = restore_token(last_timeline);
    format!("stop all members and run 'etcdutl backup restore {settings} {token}' on each")
}

/// Classifies the files of a member without a log. An interrupted first start leaves a database without entries, which
/// counts as no database.
pub(crate) fn files_without_log(config: &Config) -> Files {
    let has_entries = match crate::files::open_read_only(config) {
        Ok(backend) => !store::Inspection::of(&backend).is_ok_and(|database| database.index == 0),
        Err(_) => config
            .db_path()
            .metadata()
            .map_or_else(|error| error.kind() != std::io::ErrorKind::NotFound, |file| file.len() > 0),
    };
    if has_entries { Files::Incomplete } else { Files::Empty }
}

/// Returns a data directory beside, above or below `own`, such as a changed `--data-dir` leaves behind.
fn other_data_dir(own: &Path, name: &str, initial: &[Member]) -> Option<PathBuf> {
    let parent = disk::parent(own);
    let siblings = std::fs::read_dir(parent).ok()?.flatten().map(|entry| entry.path());
    // A directory that cannot be read counts if it has a name that the package or `init` gives.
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
