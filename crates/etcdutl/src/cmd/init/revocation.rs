//! `--revoke`: revokes all certificates of a member or client.
//!
//! The cluster cannot do without a current member or `root`. These get new keys in a first run. A second run revokes their
//! earlier certificates, once those are out of use.
use std::collections::BTreeSet;

use super::issued::{self, Issued};
use super::running::{self, Answer};
use super::texts::{ROOT_PASSWORD_FILE, shell_word};
use super::{ADMIN, Folder, Plan, Result};

/// What one run does.
#[derive(Default)]
pub struct Revocation {
    /// The current members, and `root`, that get new keys.
    pub rekeyed: Vec<String>,
    pub certificates: Vec<Issued>,
    /// What the operator has to know or do next.
    pub notes: Vec<String>,
    /// Why the certificates may still be needed.
    problems: Vec<String>,
}

/// Decides what to revoke, deletes the keys, and drops the clients from `plan`.
pub fn prepare(
    folder: &mut Folder,
    plan: &mut Plan,
    names: &[String],
    is_forced: bool,
) -> Result<Revocation> {
    let mut revocation = Revocation::default();
    if names.is_empty() {
        return Ok(revocation);
    }

    let answers = running::ask(folder, &plan.members)?;
    for name in BTreeSet::from_iter(names) {
        revocation.add(folder, plan, name, &answers)?;
    }

    if !revocation.problems.is_empty() {
        let details =
            String::from_iter(revocation.problems.iter().map(|line| format!("  {}\n", cli::printable(line))));
        if !is_forced {
            return Err(format!(
                "the certificates may still be in use, so nothing has changed:\n{details}\
                 Correct this, and run the command again. --force revokes them anyway, which cuts off whoever uses them."
            )
            .into());
        }
        revocation.notes.insert(0, format!("Warning: --force revokes them anyway:\n{}", details.trim_end()));
    }

    revocation.notes.extend(members_without_lists(plan, &answers));
    if !plan.knows_all_certificates {
        revocation.notes.push(
            "Warning: this directory is from an earlier release, or was rebuilt. If a certificate of that name was deleted or \
             lost before, it is not known, and stays valid. Only --new-ca ends it."
                .into(),
        );
    }
    Ok(revocation)
}

impl Revocation {
    fn add(&mut self, folder: &mut Folder, plan: &mut Plan, name: &str, answers: &[Answer]) -> Result<()> {
        let mut certificates = issued::of(folder, name)?;
        if certificates.is_empty() {
            return Err(format!(
                "this directory knows no certificate of {name:?}; correct --revoke. If an earlier release has issued it, and \
                 its folder is deleted, only --new-ca ends it"
            )
            .into());
        }

        if plan.clients.iter().any(|client| client == name) {
            delete_client(folder, plan, name);
        }

        let position = plan.members.iter().position(|member| member.name == name);
        let is_needed = position.is_some() || name == ADMIN;
        let has_new_keys = plan.revoking.iter().any(|pending| pending == name);
        plan.revoking.retain(|pending| pending != name);
        if is_needed && !has_new_keys {
            plan.revoking.push(name.to_owned());
            self.rekey(folder, name);
            // A client may have the name of a member.
            certificates.retain(|issued| !issued.is_of_member && name != ADMIN);
            self.certificates.extend(certificates);
            return Ok(());
        }

        let was_member = certificates.iter().any(|issued| issued.is_of_member);
        if is_needed {
            let stems = if name == ADMIN { issued::client_stems(name) } else { issued::member_stems(name) };
            let current = issued::at(folder, &stems)?;
            certificates
                .retain(|issued| current.iter().all(|current| current.public_key != issued.public_key));
            let earlier = Vec::from_iter(certificates.iter().map(Issued::serial_hex));
            self.problems.extend(match position {
                Some(position) => use_by_member(name, &answers[position], &earlier),
                None => use_by_root(plan, answers, &earlier),
            });
        } else if was_member {
            let has_report = answers.iter().any(|answer| matches!(answer, Answer::Report(..)));
            if has_report {
                self.check_removal(name, answers);
            } else {
                // The leaving members may still be the whole cluster.
                self.check_removal(name, &running::ask(folder, &plan.removed)?);
            }
            delete_member_secrets(folder, name);
        }

        self.certificates.extend(certificates);
        let which = if is_needed { "earlier certificates" } else { "certificates" };
        self.notes.push(format!("The {which} of {name} end on each member that has the new lists."));
        if is_needed {
            self.notes.push(format!(
                "{name} keeps the keys of the first run. If those have leaked too, begin again."
            ));
        }
        if was_member || name == ADMIN {
            self.notes.extend(other_secrets(folder, plan, name)?);
        }
        Ok(())
    }

    /// Gives a current member or `root` new keys, as the first of two runs.
    fn rekey(&mut self, folder: &Folder, name: &str) {
        let step = match name {
            ADMIN => {
                "Give the new admin/root.pem and admin/root.key to all who need them, and restart their programs"
            }
            _ => "Install its files",
        };
        self.rekeyed.push(name.to_owned());
        self.notes.push(format!(
            "{name} has new keys, and its earlier certificates are still valid. {step}. Then revoke the earlier ones:\n  \
             etcdutl init {} --revoke={name}",
            shell_word(folder.as_given())
        ));
    }

    /// Reports a problem if `name` is still a member, because the quorum may need it until the leader has removed it.
    fn check_removal(&mut self, name: &str, answers: &[Answer]) {
        let lists = Vec::from_iter(answers.iter().filter_map(|answer| match answer {
            Answer::Report(_, members) => Some(members),
            _ => None,
        }));
        if lists.is_empty() {
            self.notes.push(format!(
                "Warning: no member has told whether {name} has left. Install the lists only when it is gone from \
                 'etcdctl member list'."
            ));
        } else if lists.into_iter().flatten().any(|member| member.name == name) {
            self.problems
                .push(format!("{name} is still a member; wait until it has left 'etcdctl member list'"));
        }
    }
}

/// Returns why the member `name` may still present one of the `earlier` serial numbers.
fn use_by_member(name: &str, answer: &Answer, earlier: &[String]) -> Vec<String> {
    let report = match answer {
        Answer::Report(report, _) => report,
        Answer::NoReport => return vec![cannot_tell(name)],
        Answer::Refused(error) | Answer::Unreachable(error) => {
            return vec![format!("{name} cannot be asked: {error}")];
        }
    };
    let problem = |(port, role): (&usage::connections::Port, &str)| match &port.own_certificate {
        Some(own) if own.serial.is_empty() => Some(cannot_tell(name)),
        Some(own) if !earlier.contains(&own.serial) => None,
        _ => Some(format!("{name} does not use its new {role}.pem and {role}.key yet; install them")),
    };

    let mut problems = Vec::from_iter(
        [(&report.clients, "server"), (&report.peers, "peer")].into_iter().filter_map(problem),
    );
    problems.dedup();
    problems
}

/// Returns why somebody may still be connected with one of the `earlier` serial numbers of `root`.
fn use_by_root(plan: &Plan, answers: &[Answer], earlier: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    for (member, answer) in plan.members.iter().zip(answers) {
        let name = &member.name;
        match answer {
            Answer::Report(report, _) => {
                problems.extend(report.clients.open.iter().filter_map(|connection| {
                    let certificate =
                        connection.certificate.as_ref().filter(|own| own.common_name == ADMIN)?;
                    if certificate.serial.is_empty() {
                        return Some(cannot_tell(name));
                    }
                    let text = format!("{} is connected with an earlier certificate", connection.client());
                    earlier.contains(&certificate.serial).then_some(text)
                }))
            }
            Answer::NoReport => problems.push(cannot_tell(name)),
            Answer::Refused(error) | Answer::Unreachable(error) => {
                problems.push(format!("{name} cannot be asked: {error}"));
            }
        }
    }
    problems.sort();
    problems.dedup();
    problems
}

fn cannot_tell(name: &str) -> String {
    format!("{name} does not report serial numbers, like Go etcd and Balsa up to 0.2.0; check it yourself")
}

/// Names the members that may not read the lists.
fn members_without_lists(plan: &Plan, answers: &[Answer]) -> Option<String> {
    let has_lists = |answer: &Answer| match answer {
        Answer::Report(report, _) => {
            Some(report.clients.has_revocation_list? && report.peers.has_revocation_list?)
        }
        // Go etcd ignores the key in its configuration file.
        Answer::NoReport => Some(false),
        Answer::Refused(_) | Answer::Unreachable(_) => None,
    };

    // The members of a directory that this release has created have had the lists from their start.
    let is_doubtful = |answer: &Answer| !has_lists(answer).unwrap_or(plan.knows_all_certificates);

    let members = plan.members.iter().zip(answers).filter(|(_, answer)| is_doubtful(answer));
    let names = Vec::from_iter(members.map(|(member, _)| member.name.as_str())).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "Warning: these members do not confirm that they read the lists: {names}. A member accepts revoked certificates \
             until it has restarted with the etcd.conf.yml and both lists of its folder. Go etcd needs the flags \
             --client-crl-file and --peer-crl-file instead."
        )
    })
}

fn delete_client(folder: &mut Folder, plan: &mut Plan, name: &str) {
    plan.clients.retain(|client| client != name);
    plan.access.remove(name);
    delete_keys(folder, &issued::client_stems(name));
    for file in ["ca.pem", "env", "flags", "password", "patroni.yml"] {
        folder.remove(format!("clients/{name}/{file}"));
    }
}

fn delete_member_secrets(folder: &mut Folder, name: &str) {
    delete_keys(folder, &issued::member_stems(name));
    for file in [ROOT_PASSWORD_FILE, "backup.key"] {
        folder.remove(format!("{name}/{file}"));
    }
}

fn delete_keys(folder: &mut Folder, stems: &[String]) {
    for stem in stems {
        folder.remove(format!("{stem}.key"));
        folder.remove(format!("{stem}.pem"));
    }
}

/// Names the secrets that were beside the keys of a member or of `root`.
fn other_secrets(folder: &Folder, plan: &Plan, name: &str) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    if folder.read(super::ROOT_PASSWORD)?.is_some() {
        notes.push(format!(
            "The files of {name} also had the root password. If they have leaked, run 'etcdctl user passwd root', write the new \
             password into {}, and run init again.",
            super::ROOT_PASSWORD
        ));
    }
    if plan.backup_url.is_some() {
        notes.push(format!(
            "The files of {name} also had the key of the backup. If they have leaked, change that key (docs/backup.md), and the \
             credentials of the store."
        ));
    }
    Ok(notes)
}
