//! Runs the commands that the tools print, and checks that the result has all that the best copy had.
use std::collections::BTreeSet;

use cluster::Member;
use serde_json::Value;

use super::backup;
use super::chain::{Chain, PREFIX, patiently};
use crate::Result;

/// The data that a rescue must keep.
pub struct BestCopy {
    /// Keys with their values.
    pairs: BTreeSet<(String, String)>,
    /// The cluster's own timeline in the backup. The operator names it only if a tool asks.
    timeline: u64,
}

impl BestCopy {
    /// Reads the data of a member, once the backup has all of it.
    pub fn in_backup(chain: &Chain, at: usize) -> Result<BestCopy> {
        let member = &chain.cluster.members[at];
        let pairs = read(chain, member)?;
        Ok(BestCopy { pairs, timeline: backup::await_upload(chain, member)? })
    }

    /// Like [`BestCopy::in_backup`], with one more write, which the backup lacks until its next upload.
    pub fn on_member(chain: &mut Chain, at: usize) -> Result<BestCopy> {
        let timeline = backup::await_upload(chain, &chain.cluster.members[at])?;
        chain.write(at)?;
        Ok(BestCopy { pairs: read(chain, &chain.cluster.members[at])?, timeline })
    }

    /// Runs a command, answers its questions, and returns its output.
    pub fn rescue(&self, chain: &Chain, command: &str) -> Result<String> {
        match chain.site.shell(&format!("echo y | {command}")) {
            Err(error) if error.to_string().contains("with --timeline") => {
                chain.site.shell(&format!("echo y | {command} --timeline={}", self.timeline))
            }
            result => result,
        }
    }

    /// Fails unless `member` serves all the data.
    pub fn check_kept(&self, chain: &Chain, member: &Member, after: &str) -> Result {
        let found = read(chain, member).map_err(|error| format!("after {after}: {error}"))?;
        match self.pairs.difference(&found).count() {
            0 => Ok(()),
            lost => {
                let all = self.pairs.len();
                Err(format!("after {after}, {} lacks {lost} of the best copy's {all} keys", member.name)
                    .into())
            }
        }
    }
}

fn read(chain: &Chain, member: &Member) -> Result<BTreeSet<(String, String)>> {
    let mut pairs = BTreeSet::new();
    for prefix in [PREFIX, cluster::lived::PREFIX] {
        let output = chain.until_on(member, &format!("get --prefix {prefix} -w json"))?;
        // Warnings about retries may follow.
        let response: Value = serde_json::from_str(output.lines().next().unwrap_or_default())?;
        let kvs = response["kvs"].as_array().into_iter().flatten();
        pairs.extend(kvs.map(|kv| (kv["key"].to_string(), kv["value"].to_string())));
    }
    Ok(pairs)
}

/// Recovers a cluster without a quorum as `diagnostic` says. Returns the output of `recover`.
pub fn recover(chain: &mut Chain, best: &BestCopy) -> Result<String> {
    let (command, name) = patiently(|| {
        let advice = chain.diagnose()?;
        let command = between(&advice, "stop all members, run `", "`")?;
        Ok((command, between(&advice, "` on the machine of ", ",")?))
    })?;
    let chosen = chain.cluster.members.iter().position(|member| member.name == name);
    let at = chosen.ok_or_else(|| format!("diagnostic names the unknown member {name}"))?;

    for survivor in chain.running() {
        chain.cluster.members[survivor].stop()?;
    }
    let output = best.rescue(chain, &command)?;
    chain.cluster.spawn(at)?;
    best.check_kept(chain, &chain.cluster.members[at], "recover")?;
    Ok(output)
}

/// Puts the old files of a stopped member back, as the `output` of `recover` says.
pub fn undo(chain: &Chain, output: &str) -> Result {
    if let Ok(old_log) = between(output, "The old log is in ", ". ") {
        let wal_dir = between(output, "replace the files in ", " with those")?;
        chain.site.shell(&format!("find '{wal_dir}' -type f -delete && mv '{old_log}'/* '{wal_dir}'"))?;
    }
    let kept = between(output, "stop the member, and put ", " in the place of ")?;
    let place = between(output, " in the place of ", ".\n")?;
    chain.site.shell(&format!("rm -r '{place}' && mv '{kept}' '{place}'")).map(drop)
}

/// Starts a member that cannot serve, and returns the command of `tool` that its log recommends. Kills the member.
pub fn logged_command(chain: &mut Chain, at: usize, tool: &str) -> Result<String> {
    let log = chain.cluster.members[at].log.clone();
    let old_bytes = std::fs::read(&log)?.len();
    chain.cluster.spawn(at)?;
    let arguments = patiently(|| {
        between(&String::from_utf8_lossy(&std::fs::read(&log)?[old_bytes..]), &format!("run '{tool} "), "'")
    })?;
    chain.cluster.members[at].kill();
    Ok(format!("{tool} {arguments}"))
}

fn between(text: &str, before: &str, after: &str) -> Result<String> {
    let found = text.split_once(before).and_then(|(_, rest)| rest.split_once(after));
    Ok(found.ok_or_else(|| format!("no advice like \"{before}…{after}\" was printed"))?.0.into())
}
