//! The cause and the next step for a failed start. The errors themselves keep the texts of etcd.
//!
//! A mistake that was found in the settings comes first. Otherwise the variant of the error chooses a hint, which must
//! therefore be true for all its causes, or list them as possibilities.

use std::error::Error;
use std::io::{self, ErrorKind};

use golang::OpError;
use supervisor::{BootstrapError, End, InitialClusterError};

use crate::log::{self, Level, Line};

pub const URL: &str =
    "write each URL with scheme, host and port, and nothing else, such as http://10.0.0.1:2379";

/// Something wrong in the settings.
#[derive(Clone, Debug)]
pub struct Mistake {
    /// What is wrong, and what to write instead.
    pub text: String,
    /// An error about one of these comes from the mistake.
    pub subjects: Vec<Subject>,
}

/// What an error is about.
#[derive(Clone, Debug, PartialEq)]
pub enum Subject {
    Flag(&'static str),
    Path(String),
    /// A port that is in use.
    Port(u16),
    /// The members that this one wants to join.
    OtherMembers,
}

/// What the variant of an error shows.
#[derive(Default)]
struct Diagnosis {
    hint: Option<&'static str>,
    subjects: Vec<Subject>,
}

impl Diagnosis {
    fn new(hint: &'static str, flags: &[&'static str]) -> Diagnosis {
        Diagnosis { hint: Some(hint), subjects: flags.iter().copied().map(Subject::Flag).collect() }
    }
}

/// Returns the mistakes that cause `error`. Without one, returns its hint, if it has one.
pub fn find(error: &(dyn Error + 'static), mistakes: &[Mistake]) -> Vec<String> {
    let chain = || std::iter::successors(Some(error), |&error| error.source());
    let Diagnosis { hint, subjects } = chain().find_map(diagnose).unwrap_or_default();
    let files = chain().find_map(|error| error.downcast_ref::<tls::Error>()?.files());
    let hint = match files {
        Some(files) => {
            Some(format!("check {files}{}", hint.map_or(String::new(), |hint| format!(": {hint}"))))
        }
        None => hint.map(String::from),
    };
    choose(&subjects, hint.as_deref(), mistakes)
}

/// Returns the mistakes about one of `subjects`, or else `hint`.
pub fn choose(subjects: &[Subject], hint: Option<&str>, mistakes: &[Mistake]) -> Vec<String> {
    let is_cause = |mistake: &&Mistake| mistake.subjects.iter().any(|subject| subjects.contains(subject));
    let causes = Vec::from_iter(mistakes.iter().filter(is_cause).map(|mistake| mistake.text.clone()));
    if causes.is_empty() { Vec::from_iter(hint.map(String::from)) } else { causes }
}

fn diagnose(error: &(dyn Error + 'static)) -> Option<Diagnosis> {
    if let Some(error) = error.downcast_ref() {
        of_bootstrap(error)
    } else if let Some(error) = error.downcast_ref() {
        Some(of_operation(error))
    } else if let Some(error) = error.downcast_ref() {
        of_tls(error)
    } else if let Some(End::Inconsistent(_)) = error.downcast_ref() {
        let hint = "this member and another have different data; keep its files, and run 'etcdctl diagnostic' at the others";
        Some(Diagnosis::new(hint, &[]))
    } else {
        None
    }
}

#[rustfmt::skip]
fn of_bootstrap(error: &BootstrapError) -> Option<Diagnosis> {
    const LIST: &str = "initial-cluster";
    const STATE: &str = "initial-cluster-state";
    Some(match error {
        BootstrapError::InvalidList(error) | BootstrapError::InitialCluster(error) => match error {
            InitialClusterError::NoUrl(_) => Diagnosis { hint: None, subjects: vec![Subject::Flag(LIST)] },
            InitialClusterError::InvalidUrl(_) => Diagnosis::new(URL, &[LIST]),
            InitialClusterError::DuplicateUrl(_) => Diagnosis::new(
                "two members have the same peer URL; give each its own in --initial-cluster", &[]),
            InitialClusterError::UnknownName(_) => Diagnosis::new(
                "--initial-cluster has no entry for the --name of this member; set --name to its name in that list, where each entry is NAME=URL",
                &["name", LIST]),
            InitialClusterError::NotAdvertised { .. } => Diagnosis::new(
                "this member has other peer URLs than --initial-cluster gives for its --name; set --initial-advertise-peer-urls to exactly those, or correct the name or the list",
                &[LIST, "initial-advertise-peer-urls"]),
        },
        BootstrapError::OtherMembers { is_unresolved: true, .. } => Diagnosis::new(
            "a peer URL in --initial-cluster differs from those in 'etcdctl member list', and a name does not resolve; correct the URL, or the DNS entry",
            &[LIST]),
        BootstrapError::OtherMembers { .. } => Diagnosis::new(
            "the cluster has other members than --initial-cluster; run 'etcdctl member add' for this one unless 'etcdctl member list' has it, and list exactly those members",
            &[LIST]),
        BootstrapError::NoAnswer(_) => Diagnosis {
            hint: Some("no other member of --initial-cluster has answered. They may be down or unreachable, or refuse the peer certificate. For a new cluster, set --initial-cluster-state=new"),
            subjects: vec![Subject::Flag(LIST), Subject::Flag(STATE), Subject::OtherMembers],
        },
        BootstrapError::AlreadyBootstrapped(_) => Diagnosis::new(
            "the cluster knows a member with this peer URL, but this one has no data; correct --data-dir, or if the data is lost, run 'etcdctl member replace' with its name",
            &[STATE]),
        BootstrapError::Incompatible => Diagnosis::new(
            "the cluster has another version; set --emulated-version to the one that 'etcdctl endpoint status' shows", &[]),
        BootstrapError::DataDir(_) => {
            let mut chain = std::iter::successors(error.source(), |&error| error.source());
            let kind = chain.find_map(io_kind)?;
            // That error names the owner that the directory needs.
            let hint = of_file(kind).filter(|_| kind != ErrorKind::PermissionDenied);
            Diagnosis { hint, subjects: vec![Subject::Flag("data-dir"), Subject::Flag("wal-dir")] }
        }
        _ => return None,
    })
}

fn io_kind(error: &(dyn Error + 'static)) -> Option<ErrorKind> {
    let shared = error.downcast_ref::<std::sync::Arc<io::Error>>().map(|error| &**error);
    error.downcast_ref::<io::Error>().or(shared).map(io::Error::kind)
}

fn of_operation(error: &OpError) -> Diagnosis {
    let (subject, hint) = match error {
        OpError::File { path, source, .. } => (Subject::Path(path.clone()), of_file(source.kind())),
        OpError::BindUnix { path, source } => {
            (Subject::Path(path.clone()), of_listener(source.kind()).or(of_file(source.kind())))
        }
        OpError::BindTcp { address, source } if source.kind() == ErrorKind::AddrInUse => {
            (Subject::Port(address.port()), of_listener(source.kind()))
        }
        OpError::BindTcp { source, .. } => {
            return Diagnosis { hint: of_listener(source.kind()), subjects: Vec::new() };
        }
    };
    Diagnosis { hint, subjects: vec![subject] }
}

#[rustfmt::skip]
fn of_listener(kind: ErrorKind) -> Option<&'static str> {
    Some(match kind {
        ErrorKind::AddrInUse => "another etcd or program listens there, which 'ss -ltnp' names; stop it, or listen on another port",
        ErrorKind::AddrNotAvailable => "this machine does not have that address, or not yet; in --listen-client-urls and --listen-peer-urls, use one of its own, or 0.0.0.0",
        ErrorKind::PermissionDenied => "this user may not listen there; use a port above 1023, or a socket in a directory of this user",
        _ => return None,
    })
}

#[rustfmt::skip]
fn of_file(kind: ErrorKind) -> Option<&'static str> {
    Some(match kind {
        ErrorKind::NotFound => "that file or its directory does not exist; correct the path, or mount it into the container",
        ErrorKind::PermissionDenied => "the user of etcd may not use that file; check the owner and the mode of it and its directories, and any SELinux label",
        ErrorKind::StorageFull => "the disk has no free space or inodes; enlarge it, or delete files of other programs, but none in member/wal",
        _ => return None,
    })
}

#[rustfmt::skip]
fn of_tls(error: &tls::Error) -> Option<Diagnosis> {
    let hint = match error.kind() {
        tls::ErrorKind::File { path, kind } => {
            return Some(Diagnosis { hint: of_file(*kind), subjects: vec![Subject::Path(path.clone())] });
        }
        tls::ErrorKind::IncompletePair => "TLS needs a certificate and its key; give both, for peers in --peer-cert-file and --peer-key-file",
        tls::ErrorKind::WrongKey => "the key belongs to another certificate; give the two files that were created together",
        tls::ErrorKind::NoPem => "the file has no intact certificate or key in PEM; give the right one, or if it is in DER or PKCS #12, convert it with openssl",
        _ => return None,
    };
    Some(Diagnosis::new(hint, &[]))
}

/// Returns hints as lines of text, which follow all that etcd prints.
pub fn lines(hints: &[String]) -> String {
    hints.iter().fold(String::new(), |text, hint| format!("{text}Hint: {hint}\n"))
}

/// Writes the `last` line of a failed start. Its hints come first, because scripts read the last line.
pub fn write(hints: &[String], last: &Line) {
    for hint in hints {
        log::write(&Line {
            level: Level::Error,
            message: hint.clone().into(),
            fields: Vec::new(),
            ..last.clone()
        });
    }
    log::write(last);
}
