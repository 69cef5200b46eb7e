//! `--new-ca`: replaces both CAs while the cluster runs. The operator installs the files of each step before the next.
//!
//! The plan records a step after its files are written, so an interrupted step can be repeated.
use serde::{Deserialize, Serialize};

use super::{Folder, Plan, Result, pki};

/// The CA of the client port.
pub const CLIENT_CA: &str = "ca";
pub const AUTHORITIES: [&str; 2] = [CLIENT_CA, "peer-ca"];
const PEM_END: &str = "-----END CERTIFICATE-----";

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// Creates the new CAs, and adds them to all CA files.
    Trust,
    /// Issues all certificates from the new CAs. They get new keys, which may have leaked with those of the old CAs.
    Issue,
    /// Removes the old CAs from all CA files.
    Retire,
}

impl Step {
    /// Parses the flag, and checks that the step may follow `last`. Skipping one would lock members out.
    pub fn parse(text: &str, last: Option<Step>) -> Result<Option<Step>> {
        let next = match (text, last) {
            ("", _) => return Ok(None),
            ("trust", None | Some(Step::Trust)) => return Ok(Some(Step::Trust)),
            ("issue", Some(Step::Trust | Step::Issue)) => return Ok(Some(Step::Issue)),
            ("retire", Some(Step::Issue)) => return Ok(Some(Step::Retire)),
            (_, None | Some(Step::Retire)) => "trust",
            (_, Some(Step::Trust)) => "issue",
            (_, Some(Step::Issue)) => "retire",
        };
        Err(format!("the steps to a new CA are trust, issue and retire; the next one is --new-ca={next}")
            .into())
    }
}

/// Returns the file that keeps the previous certificates of an authority until they are retired.
pub fn old_file(name: &str) -> String {
    format!("ca/{name}.old.pem")
}

pub fn next_file(name: &str, extension: &str) -> String {
    format!("ca/{name}.next.{extension}")
}

/// Changes the files of the CAs for `step`, before certificates are issued.
pub fn begin(folder: &mut Folder, plan: &mut Plan, step: Step) -> Result<()> {
    if plan.rotation == Some(step) {
        return Ok(());
    }
    plan.rotation = Some(step);

    for name in AUTHORITIES {
        let current = format!("ca/{name}.pem");
        match step {
            Step::Trust => {
                let old = folder.require(&current)?;
                let (key, certificate) = pki::new_authority(name)?;
                folder.set(&old_file(name), old)?;
                folder.replace_key(&next_file(name, "key"), key)?;
                folder.set(&next_file(name, "pem"), certificate)?;
            }
            Step::Issue => {
                let key = folder.require(&next_file(name, "key"))?;
                let certificate = folder.require(&next_file(name, "pem"))?;
                // Members reload their CA files, so the peers need no cross-signed certificate.
                if name == CLIENT_CA
                    && let Some(crossed) = pki::cross_sign(folder, name, &key)?
                {
                    let earlier = folder.read(&pki::cross_file(name))?.unwrap_or_default();
                    folder.set(&pki::cross_file(name), crossed + &earlier)?;
                }
                folder.replace_key(&format!("ca/{name}.key"), key)?;
                folder.set(&current, certificate)?;
                folder.remove(next_file(name, "key"));
                folder.remove(next_file(name, "pem"));
            }
            Step::Retire => folder.remove(old_file(name)),
        }
    }
    Ok(())
}

/// Updates the CA files of all members and clients, including those that are added between two steps.
pub fn finish(folder: &mut Folder, plan: &mut Plan) -> Result<()> {
    let Some(step) = plan.rotation else { return Ok(()) };
    let members = plan.members.iter().map(|member| member.name.clone());
    let clients = plan.clients.iter().map(|name| format!("clients/{name}"));

    for dir in members.chain(clients).chain(["admin".to_owned()]) {
        for name in AUTHORITIES {
            let path = format!("{dir}/{name}.pem");
            let Some(trusted) = folder.read(&path)? else { continue };
            let trusted = match step {
                Step::Trust => with(trusted, &folder.require(&next_file(name, "pem"))?),
                Step::Issue => with(trusted, &folder.require(&old_file(name))?),
                Step::Retire => without(&trusted, name, &folder.require(&old_file(name))?),
            };
            folder.set(&path, trusted)?;
        }
    }

    if step == Step::Retire {
        plan.rotation = None;
        // Only the certificates since the step `issue` are left.
        plan.revoking.clear();
        plan.knows_all_certificates = true;
    }
    Ok(())
}

pub fn certificates(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive(PEM_END).filter(|part| part.ends_with(PEM_END)).map(str::trim)
}

/// Returns `trusted` with the certificates of `others` that it lacks.
fn with(mut trusted: String, others: &str) -> String {
    for certificate in certificates(others) {
        if !trusted.contains(certificate) {
            trusted = format!("{}\n{certificate}\n", trusted.trim_end());
        }
    }
    trusted
}

/// Returns `trusted` without the CAs in `old`. CAs that `init` has not made stay.
fn without(trusted: &str, name: &str, old: &str) -> String {
    // Keys are compared, because a renewed CA has several certificates.
    let old_keys: Vec<_> = certificates(old).filter_map(|old| pki::authority_key(name, old)).collect();
    let mut kept = String::new();
    for certificate in certificates(trusted) {
        if pki::authority_key(name, certificate).is_none_or(|key| !old_keys.contains(&key)) {
            kept.push_str(certificate);
            kept.push('\n');
        }
    }
    kept
}
