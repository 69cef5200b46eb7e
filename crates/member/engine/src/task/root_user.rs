//! Creates the user root and enables authentication on a new or restored cluster (`--root-password-file`).
//!
//! The leader derives each step from the replicated state, so the next leader continues after a crash. Members publish
//! their client URLs only afterwards. A cluster with published URLs has therefore been open to clients, and is left alone.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use logging as log;
use node::Precondition;
use proto::etcdserverpb as pb;
use settings::Config;
use store::AuthState;
use store::auth::ROOT;

use crate::end_reason::StartError;
use crate::grpc_status::{self, Status};
use crate::handle::{AuthInfo, Engine, Field};

/// Maximum password length of bcrypt, in bytes.
const PASSWORD_BYTES_MAX: usize = 72;
/// Interval at which a follower checks the progress of the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pause before a failed step is retried.
const RETRY: Duration = Duration::from_secs(1);

enum Step {
    AddUser,
    GrantRole,
    Enable,
}

/// Refuses a root password that cannot be used. Only a member without data must pass this check.
pub fn check(config: &Config) -> Result<(), StartError> {
    if config.has_root_password() { read_password(config).map(drop) } else { Ok(()) }
}

/// Returns whether this member must wait for [`run`] before it publishes itself or reports that it is ready.
pub(crate) fn is_pending(engine: &Engine) -> bool {
    engine.config().has_root_password() && next_step(engine).is_some()
}

/// Returns when authentication is enabled, or when the cluster turns out to have been used.
pub(crate) async fn run(engine: &Engine) {
    let mut has_set_password = false;
    while is_pending(engine) {
        if !engine.leadership().is_leader() {
            tokio::time::sleep(POLL_INTERVAL).await;
        } else if let Err(status) = take_step(engine, &mut has_set_password).await {
            log::warning!(
                "failed to enable authentication on the new cluster; retrying",
                "error" = status.message.to_string()
            );
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Logs whether a member that was given a root password requires authentication.
pub(crate) fn log_state(engine: &Engine) {
    if !engine.config().has_root_password() {
        return;
    }
    if engine.store().auth().enabled {
        log::info!("authentication is enabled; to change the root password, run 'etcdctl user passwd root'");
    } else {
        log::warning!(
            "authentication stays off, because the root password applies only to a new or restored cluster; run \
             'etcdctl user add root' and 'etcdctl auth enable'"
        );
    }
}

fn next_step(engine: &Engine) -> Option<Step> {
    let store = engine.store();
    let has_served = store.members().list.values().any(|member| !member.client_urls.is_empty());
    if has_served { None } else { step_after(&store.auth()) }
}

/// Returns the next step, or `None` if all are done.
fn step_after(auth: &AuthState) -> Option<Step> {
    match auth.users.get(ROOT) {
        _ if auth.enabled => None,
        None => Some(Step::AddUser),
        Some(root) if !root.is_root() => Some(Step::GrantRole),
        Some(_) => Some(Step::Enable),
    }
}

async fn take_step(engine: &Engine, has_set_password: &mut bool) -> Result<(), Status> {
    // A forwarded proposal could arrive late, and undo an `auth disable`.
    let as_leader = Precondition::leader_in(engine.leadership().soft_state().term);
    engine.linearize().await?;

    let anonymous = AuthInfo::default();
    match next_step(engine) {
        Some(Step::AddUser) => {
            let hashed_password = hash_password(engine).await?;
            let request = pb::AuthUserAddRequest { name: ROOT.into(), hashed_password, ..Default::default() };
            engine.propose_as_leader(as_leader, &(), &anonymous, Field::UserAdd, &request).await?;
            *has_set_password = true;
        }
        // Anybody could have set the password of a restored user root, because authentication was off.
        Some(Step::Enable) if !*has_set_password => {
            let hashed_password = hash_password(engine).await?;
            let request = pb::AuthUserChangePasswordRequest {
                name: ROOT.into(),
                hashed_password,
                ..Default::default()
            };
            engine.propose_as_leader(as_leader, &(), &anonymous, Field::UserChangePassword, &request).await?;
            *has_set_password = true;
        }
        Some(Step::GrantRole) => {
            let request = pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
            engine.propose_as_leader(as_leader, &(), &anonymous, Field::UserGrantRole, &request).await?;
        }
        Some(Step::Enable) => {
            let request = pb::AuthEnableRequest {};
            engine.propose_as_leader(as_leader, &(), &anonymous, Field::AuthEnable, &request).await?;
            log::info!(
                "set the password of the user root, and enabled authentication before the cluster serves"
            );
        }
        None => {}
    }
    Ok(())
}

/// Returns the bcrypt hash of the root password in base64, the format of the replicated request.
async fn hash_password(engine: &Engine) -> Result<String, Status> {
    let config = engine.config().clone();
    let hash = move || -> Result<String, String> {
        let password = read_password(&config).map_err(|error| error.to_string())?;
        let hashed =
            bcrypt::hash_with_result(password, config.bcrypt_cost()).map_err(|error| error.to_string())?;
        Ok(BASE64_STANDARD.encode(hashed.format_for_version(bcrypt::Version::TwoA)))
    };
    engine.background().run(hash).await.ok_or(grpc_status::STOPPED)?.map_err(Status::unknown)
}

fn read_password(config: &Config) -> Result<String, StartError> {
    let path = &config.root_password_file;
    if path.is_empty() {
        return Ok(
            parse_password(&config.root_password).map_err(|reason| format!("--root-password: {reason}"))?
        );
    }

    let text = std::fs::read_to_string(path)
        .map_err(golang::OpError::file("cannot read --root-password-file", path))?;
    Ok(parse_password(&text).map_err(|reason| format!("--root-password-file {path}: {reason}"))?)
}

/// Removes the byte order mark and the line ends that editors add. Errors never contain the password.
fn parse_password(text: &str) -> Result<String, String> {
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if password.trim().is_empty() {
        return Err("the password must not be empty".into());
    }
    if password.contains(['\r', '\n', '\0']) {
        return Err("the password must be a single line of UTF-8 text".into());
    }
    if password.ends_with([' ', '\t']) {
        log::warning!("the root password ends with white space, which is a part of it");
    }
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(format!("the password must not be longer than {PASSWORD_BYTES_MAX} bytes"));
    }
    Ok(password.to_owned())
}
