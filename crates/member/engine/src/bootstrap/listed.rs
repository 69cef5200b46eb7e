//! `--members-file` for a member without data: it follows the list while it waits, and restores the backup on an order.

use logging as log;
use membership::rescue::{self, Approval};
use membership::{Answers, List};
use settings::{ClusterState, Settings};

use super::waiting::{announce, restore_token};
use crate::members_file::{self, Attempts, INTERVAL};
use crate::peer::client::Dialer;
use crate::probes::Probes;

/// Returns the list, as soon as it has this member.
pub async fn wait_listed(config: &Settings, probes: &Probes) -> List {
    let mut logged = String::new();
    loop {
        let reason = match members_file::read(config).await {
            Ok(list) if list.has(&config.name) => return list,
            Ok(_) => format!(
                "{} does not list {}; add it on all members, or stop this one",
                config.members_file, config.name
            ),
            Err(error) => format!("it cannot use {error}"),
        };
        if reason != logged {
            announce(config, probes, &reason);
            logged = reason;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the settings for `list`. Earlier lists of this run had up to `count_max` entries.
pub fn settings(config: &Settings, list: &List, count_max: usize) -> Settings {
    let mut config = members_file::implied(config, Some(list));
    if list.entries().len() < count_max {
        log::warning!(
            "the list has shrunk, and those who have left it may have data; this member founds no cluster until it is restarted"
        );
        config.initial_cluster_state = ClusterState::Existing;
    }
    config
}

/// Returns when the file no longer has `list`.
pub async fn wait_changed(config: &Settings, list: &List) {
    while members_file::read(config).await.as_ref() == Ok(list) {
        tokio::time::sleep(INTERVAL).await;
    }
    log::info!("the members file has changed", "path" = &config.members_file);
}

/// A member that can neither found a cluster nor join one.
pub struct Waiter<'a> {
    config: &'a Settings,
    list: &'a List,
    attempts: Attempts,
    /// The code that the rescue file had at its first reading, or an empty one once the file has had another. It may
    /// have restored a cluster already, whose writes have not reached the backup.
    leftover_code: Option<String>,
}

impl<'a> Waiter<'a> {
    pub async fn new(config: &'a Settings, list: &'a List) -> Waiter<'a> {
        let leftover_code = members_file::read_approval(config).await.ok().map(|approval| approval.code);
        Waiter { config, list, attempts: Attempts::default(), leftover_code }
    }

    /// Reads the rescue file, and notes whether the leftover code has been removed.
    async fn read_approval(&mut self) -> Result<Approval, String> {
        let approval = members_file::read_approval(self.config).await?;
        let leftover_code = self.leftover_code.get_or_insert_with(|| approval.code.clone());
        if *leftover_code != approval.code {
            leftover_code.clear();
        }
        Ok(approval)
    }

    /// Returns a better reason to wait than that of `--auto-bootstrap`, if there is one. `restorable` is the last
    /// timeline of the backup, if no cluster is known to run.
    pub async fn round(&mut self, dialer: &Dialer, restorable: Option<u64>) -> Option<String> {
        let approval = self.read_approval().await;
        let answers = members_file::ask_others(dialer, self.list, &self.config.name).await;
        if let Some(reason) = explain_cluster(&answers) {
            return Some(reason);
        }
        let timeline = restorable.filter(|_| !self.config.rescue_file.is_empty())?;
        if let Some(other) = rescue::not_empty(&self.config.name, self.list, &answers) {
            return Some(format!(
                "the backup has the history of a cluster, but {} may have a better copy; start it with the same list",
                other.name
            ));
        }
        let code = rescue::restore_code(&self.config.backup.url, timeline);
        Some(match approval {
            Ok(approval) if approval.code != code => format!(
                "all listed members are empty, and the backup has the history of a cluster. Mount their volumes, or list \
                 members that have data. Otherwise restore the backup, which loses the writes after it. {}",
                rescue::offer(&code)
            ),
            Ok(_) if rescue::restorer(self.list) != self.config.name => {
                format!("{} restores the backup; see its log", rescue::restorer(self.list))
            }
            Ok(_) if self.leftover_code.as_ref() == Some(&code) => format!(
                "{code} may be left from an earlier restore, whose cluster can have writes that the backup lacks. Mount \
                 its volumes, or list its members. To restore anyway, empty the --rescue-file (Helm: the value \
                 'rescue'), and wait until this member offers the code again"
            ),
            Ok(approval) => {
                self.restore(approval, timeline).await.err().unwrap_or("it has restored the backup".into())
            }
            Err(error) => format!("it cannot use {error}"),
        })
    }

    async fn restore(&mut self, approval: Approval, timeline: u64) -> Result<(), String> {
        self.attempts.admit(&approval)?;
        let (config, urls) = (self.config, &self.list.entries()[0].peer_urls);
        let alone = Vec::from_iter(urls.iter().map(|url| format!("{}={url}", config.name)));
        let args = vec![
            "backup".into(),
            "restore".into(),
            config.backup.url.clone(),
            format!("--name={}", config.name),
            format!("--data-dir={}", config.data_dir),
            format!("--initial-advertise-peer-urls={}", urls.join(",")),
            format!("--initial-cluster={}", alone.join(",")),
            restore_token(timeline),
        ];
        let result = members_file::run_etcdutl(config, args, &approval).await;
        self.attempts.record(approval, &result);
        result
    }
}

fn explain_cluster(answers: &Answers) -> Option<String> {
    let (report, running) = answers.running().max_by_key(|(_, running)| {
        (running.leader == running.id, running.leader != 0, running.log_end, running.id)
    })?;
    let name = &report.name;
    Some(match (running.leader, &running.waits_for) {
        (0, Some(reason)) => format!("the cluster has no quorum: {reason}"),
        (0, None) => format!("the cluster of {name} has no quorum; start the other members"),
        (_, Some(reason)) => format!("the leader will add it, but for now {reason}"),
        (_, None) => format!("the cluster of {name} will add it, once its members have the same list"),
    })
}
