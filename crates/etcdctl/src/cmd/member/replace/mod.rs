//! `etcdctl member replace`: removes a lost member, adds a learner, and promotes it.
//!
//! Every step is derived anew from the cluster and the journal, so a new run continues an interrupted one.
mod journal;
mod observe;
mod plan;

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use cli::Format;
use client::{Client, Options};
use proto::etcdserverpb::{MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest};

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag};
use crate::global::Global;
use journal::Journal;
use plan::{Cluster, Obstacle, Replacement, Request, Step};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub static COMMAND: Command = Command {
    usage: "replace <name or ID> [options]",
    about: "Replace a member that has lost its data",
    details: "Replace a stopped member: remove it, add a learner, print how to start the learner, and promote it\n\
              when it has caught up. After an interruption, run the same command again.",
    flags: &[
        flag("name", Kind::Text, "", "name of the new member (default: the old name)"),
        flag("no-wait", Kind::Bool, "false", "end after printing how to start the new member"),
        flag("peer-urls", Kind::Text, "", "new peer URLs, comma separated (default: the old URLs)"),
        flag(
            "state-dir",
            Kind::Text,
            "",
            "directory of the journal (default: ~/.local/state/etcdctl, or else below $TMPDIR)",
        ),
    ],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

async fn run(mut call: Call) -> Result<(), Failure> {
    let request = request(&call)?;
    let global = Global::resolve(&mut call.flags, "client").await?;
    global.style.format.require(&[Format::Simple])?;

    let failure = |text: &str| Failure::new(code::GENERAL, cli::printable(text));
    let start = Instant::now();
    let timeout = global.command_timeout;
    let options = Options { on_failed_attempt: None, ..global.options };
    let mut replacer =
        Replacer { options, client: None, request, flags: call.flags, is_removed: false, learner: None };

    let mut shown = String::new();
    loop {
        match replacer.step().await {
            Ok(ControlFlow::Break(())) => return Ok(()),
            Ok(ControlFlow::Continue(())) => {}
            Err(Obstacle::Permanent(text)) => return Err(failure(&text)),
            Err(Obstacle::Temporary(text)) if !replacer.is_removed && start.elapsed() >= timeout => {
                let failure = failure(&format!("{text}. Run the same command again to continue"));
                return Err(crate::hints::quoting(failure, &text));
            }
            Err(Obstacle::Temporary(text)) => {
                if replacer.is_removed && text != shown {
                    eprintln!("Waiting: {}", cli::printable(&text));
                    shown = text;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

fn request(call: &Call) -> Result<Request, Failure> {
    let member = call.text(0)?;
    if call.args.len() != 1 || member.is_empty() {
        return Err(Failure::args("give the name or ID of one member; see `etcdctl member list`"));
    }
    let given = |name| call.flags.changed(name).then(|| call.flags.text(name));
    let peer_urls = given("peer-urls").map(normalized_urls).transpose();
    let peer_urls = peer_urls.map_err(|error| Failure::args(format!("{error}; correct --peer-urls")))?;
    Ok(Request { member, name: given("name").map(str::to_owned), peer_urls })
}

/// Returns URLs in the form in which the cluster stores them.
fn normalized_urls(list: &str) -> Result<Vec<String>, String> {
    let urls = list.split(',').map(|url| golang::Url::parse(url).map(|url| url.to_string()));
    let mut urls = urls.collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

struct Replacer {
    options: Options,
    /// `None` if the next step must log in.
    client: Option<Client>,
    request: Request,
    flags: Flags,
    /// Whether the old member is known to be removed. From then on, the command waits without a limit.
    is_removed: bool,
    /// The learner whose settings were printed.
    learner: Option<u64>,
}

impl Replacer {
    async fn client(&mut self) -> Result<&Client, Obstacle> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                Client::connect(self.options.clone()).await.map_err(|error| match Obstacle::from(error) {
                    Obstacle::Temporary(reason) => Obstacle::Temporary(format!(
                        "cannot log in: {reason}; check --endpoints and the quorum"
                    )),
                    permanent => permanent,
                })?
            }
        };
        Ok(self.client.insert(client.with_timeout(Some(self.flags.duration("command-timeout")))))
    }

    async fn step(&mut self) -> Result<ControlFlow<()>, Obstacle> {
        let (cluster, leader) = observe::cluster(self.client().await?).await?;
        let journal = Journal::new(self.flags.text("state-dir"), cluster.id);
        let records = journal.read().map_err(Obstacle::Permanent)?;
        let (replacement, step) = plan::next(&self.request, &cluster, &records)?;
        cluster.check_undisputed(&step)?;

        let old_id = replacement.old_id;
        self.is_removed |= step != Step::Remove;
        match step {
            Step::Remove | Step::Add if self.learner.is_some() => {
                let text = "another client has changed the new member; check `etcdctl member list`, and run \
                            the command again";
                return Err(Obstacle::Permanent(text.to_owned()));
            }
            Step::Remove => {
                journal.append(&replacement).map_err(Obstacle::Permanent)?;
                leader.member_remove(MemberRemoveRequest { id: old_id }).await?;
                self.is_removed = true;
                println!("Member {old_id:x} removed");
            }
            Step::Add => {
                journal.append(&replacement).map_err(Obstacle::Permanent)?;
                let request = MemberAddRequest { peer_ur_ls: replacement.peer_urls, is_learner: true };
                leader.member_add(request).await?;
            }
            Step::Promote(id) => return self.promote(id, &replacement, &cluster, &leader).await,
            Step::Done(id) => {
                if !replacement.is_done {
                    let record = Replacement { is_done: true, ..replacement };
                    journal.append(&record).map_err(Obstacle::Permanent)?;
                }
                println!("Member {old_id:x} is replaced by the voting member {id:x}");
                warn_of_old_alarms(&cluster, old_id);
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Prints how to start the learner `id`, and promotes it if it has caught up.
    async fn promote(
        &mut self,
        id: u64,
        replacement: &Replacement,
        cluster: &Cluster,
        leader: &Client,
    ) -> Result<ControlFlow<()>, Obstacle> {
        let responds = cluster.statuses.contains_key(&id);
        let is_new = self.learner != Some(id);
        self.learner = Some(id);
        if is_new && !responds {
            println!(
                "Member {id:x} added as learner. Start it with an empty data directory and these settings:"
            );
            super::print_settings(&cluster.members, id, &replacement.name, &replacement.peer_urls);
            eprintln!("With a configuration file, set its keys instead, such as initial-cluster.");
        }
        if self.flags.is_on("no-wait") {
            eprintln!("To promote the learner, run the command again without --no-wait.");
            return Ok(ControlFlow::Break(()));
        }

        // A learner does not know the tokens from before its snapshot, and in Go etcd it refuses logins.
        if cluster.has_started(id) && !responds {
            self.client = None;
        }

        cluster.check_caught_up(id)?;
        leader.member_promote(MemberPromoteRequest { id }).await?;
        Ok(ControlFlow::Continue(()))
    }
}

fn warn_of_old_alarms(cluster: &Cluster, old_id: u64) {
    let marker = format!("memberID:{old_id} ");
    for alarm in cluster.leader.errors.iter().filter(|error| error.contains(&marker)) {
        let alarm = cli::printable(alarm.trim());
        eprintln!("The alarm of the old member still blocks writes ({alarm}). Run `etcdctl alarm disarm`.");
    }
}
