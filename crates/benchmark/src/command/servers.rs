//! Connection settings: endpoints, TLS and users.
use std::sync::{Arc, OnceLock};

use cli::Flags;
use golang::Url;
use prost::Message;
use proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, Member, MemberListRequest, MemberListResponse, StatusRequest,
    StatusResponse,
};
use tls::ClientFiles;

use crate::Result;
use crate::encryption::Encryption;
use crate::request;
use crate::wire::{Client, FlowControl, Target};

/// Returns the servers behind `endpoints`, with the connection settings of the flags.
pub fn targets(flags: &Flags, endpoints: &[String]) -> Result<Vec<Target>> {
    let mut targets = connect_to(flags, endpoints, None)?;
    let first = targets.first().ok_or("dial error: no endpoints")?;
    let token: Option<Arc<str>> = token(flags, first)?.map(Into::into);
    for target in &mut targets {
        target.token = token.clone();
    }
    if flags.is_on("target-leader") {
        Ok(vec![leader(flags, &targets)?])
    } else if flags.duration("auto-sync-interval").is_zero() {
        Ok(targets)
    } else {
        // Learners refuse most requests.
        members(flags, &targets[0], |member| !member.is_learner)
    }
}

/// Returns the client URLs of the selected members in the member list of `source`. There is at least one.
fn members(flags: &Flags, source: &Target, is_selected: impl Fn(&Member) -> bool) -> Result<Vec<Target>> {
    let list: MemberListResponse =
        call(source, "/etcdserverpb.Cluster/MemberList", &MemberListRequest::default())?;
    let urls: Vec<String> =
        list.members.into_iter().filter(is_selected).flat_map(|member| member.client_ur_ls).collect();
    if urls.is_empty() {
        return Err("dial error: the members have no client URLs".into());
    }
    connect_to(flags, &urls, source.token.clone())
}

fn connect_to(flags: &Flags, endpoints: &[String], token: Option<Arc<str>>) -> Result<Vec<Target>> {
    let files = tls_files(flags);
    let dial_timeout = Some(flags.duration("dial-timeout")).filter(|timeout| !timeout.is_zero());
    let target = |endpoint: &String| -> Result<Target> {
        let url = url(endpoint, &files)?;
        let encryption = || Encryption::new(&files).map(Arc::new);
        let encryption = url.scheme.is_secure().then(encryption).transpose();
        let encryption = encryption.map_err(|error| format!("bad tls config: {error}"))?;
        Ok(Target {
            address: url.host,
            dial_timeout,
            encryption,
            token: token.clone(),
            flow_control: FlowControl::Wide,
        })
    };
    endpoints.iter().map(target).collect()
}

fn tls_files(flags: &Flags) -> ClientFiles {
    let text = |name| flags.text(name).to_owned();
    ClientFiles {
        ca_file: text("cacert"),
        cert_file: text("cert"),
        key_file: text("key"),
        skip_verify: flags.is_on("insecure-skip-tls-verify"),
        ..ClientFiles::default()
    }
}

/// Returns the options of an asynchronous client for a server.
pub fn options(flags: &Flags, target: &Target) -> client::Options {
    let is_secure = target.encryption.is_some();
    let scheme = if is_secure { "https" } else { "http" };
    client::Options {
        tls: is_secure.then(|| tls_files(flags)),
        token: target.token.as_deref().map(str::to_owned),
        ..client::Options::new([format!("{scheme}://{}", target.address)])
    }
}

/// Parses an endpoint. Without a scheme, it uses TLS if the flags name a certificate, a key or authorities. As in etcd,
/// `--insecure-skip-tls-verify` alone is not sufficient, and the path is ignored.
fn url(endpoint: &str, files: &ClientFiles) -> Result<Url> {
    let has_files = [&files.ca_file, &files.cert_file, &files.key_file].iter().any(|file| !file.is_empty());
    let default = if has_files { "https" } else { "http" };
    let (scheme, address) = endpoint.trim().split_once("://").unwrap_or((default, endpoint.trim()));
    let host =
        if scheme.starts_with("http") { address.split('/').next().unwrap_or(address) } else { address };
    let url = Url::parse(&format!("{scheme}://{host}")).map_err(|error| format!("dial error: {error}"))?;
    if url.is_socket_file() {
        return Err(format!("dial error: Unix sockets are not supported: {endpoint}").into());
    }
    Ok(url)
}

/// Makes a call on a connection of its own.
pub fn call<R: Message + Default>(target: &Target, method: &str, request: &impl Message) -> Result<R> {
    let client = Client::connect(target.clone(), 1, true);
    let mut client = client.map_err(|error| format!("dial error: {}: {error}", target.address))?;
    Ok(R::decode(&*client.unary(method, request)?)?)
}

/// Returns the state of a server.
pub fn status(target: &Target) -> Result<StatusResponse> {
    call(target, request::STATUS, &StatusRequest::default())
}

/// Returns the leader: one of `targets`, or else the first of its client URLs that responds.
fn leader(flags: &Flags, targets: &[Target]) -> Result<Target> {
    let mut follower = None;
    let mut failure = "no endpoint knows a leader of the cluster".into();
    for target in targets {
        match status(target) {
            Ok(status) if status.leader == 0 => {}
            Ok(status) if status.header.is_some_and(|header| header.member_id == status.leader) => {
                return Ok(target.clone());
            }
            // Learners do not list the members.
            Ok(status) if status.is_learner && follower.is_some() => {}
            Ok(status) => follower = Some((target, status.leader)),
            Err(error) => failure = error,
        }
    }

    let Some((follower, id)) = follower else { return Err(failure) };
    for target in members(flags, follower, |member| member.id == id)? {
        match status(&target) {
            Ok(_) => return Ok(target),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Authenticates the user of the flags. Returns `None` if there is none, or if the cluster does not use authentication.
fn token(flags: &Flags, target: &Target) -> Result<Option<String>> {
    let user = flags.text("user");
    if user.is_empty() {
        return Ok(None);
    }
    let (name, password) = match user.split_once(':') {
        Some((name, password)) => (name, password.to_owned()),
        None => (user, prompt_password().map_err(|error| format!("bad user information: {user} {error}"))?),
    };
    // As in etcd's client, an empty name or password means no user.
    if name.is_empty() || password.is_empty() {
        return Ok(None);
    }

    let request = AuthenticateRequest { name: name.to_owned(), password };
    match call::<AuthenticateResponse>(target, "/etcdserverpb.Auth/Authenticate", &request) {
        Ok(response) => Ok(Some(response.token)),
        Err(error) if error.to_string().ends_with("authentication is not enabled") => Ok(None),
        Err(error) => Err(error),
    }
}

/// Prompts for the password once, also if there are several servers.
fn prompt_password() -> Result<String> {
    static PASSWORD: OnceLock<String> = OnceLock::new();
    if let Some(password) = PASSWORD.get() {
        return Ok(password.clone());
    }
    // stdout is for results.
    let password = terminal::prompt::password("Password: ", std::io::stderr())?;
    Ok(PASSWORD.get_or_init(|| password).clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_uses_tls_with_its_scheme_or_with_files() {
        let plain = ClientFiles { skip_verify: true, ..ClientFiles::default() };
        let secure = ClientFiles { ca_file: "ca.pem".into(), ..ClientFiles::default() };
        for (endpoint, files, expected) in [
            ("a:1", &plain, "http://a:1"),
            ("a:1/", &plain, "http://a:1"),
            ("a:1", &secure, "https://a:1"),
            ("https://a:1/path", &plain, "https://a:1"),
            ("http://a:1/", &secure, "http://a:1"),
        ] {
            assert_eq!(url(endpoint, files).unwrap().to_string(), expected, "{endpoint}");
        }
        assert!(url("unix:///run/x", &plain).is_err());
    }
}
