//! Starts an engine, and attaches the request handlers and the background features to it.

use std::sync::Arc;

use engine::end_reason::{End, StartError};
use engine::{Hooks, Host, Life, lifecycle_log, listeners, resources};
use service::{AuditLog, Member, Tokens, Tracer};
use settings::Config;
use start::Error;
use upkeep::{Stops, Upkeep};

/// Reads the files that a start would read, except the data. Binds no port, and writes nothing.
///
/// # Errors
/// The member would not start, or would serve nobody.
pub async fn check(config: &Config) -> Result<(), StartError> {
    Tokens::new(config)?;
    AuditLog::check(&config.audit, service::PATHS)?;
    Upkeep::open(config).map_err(Error::from).map_err(Error::into_boxed)?;
    listeners::check(config)?;
    start::check(config).await.map_err(Error::into_boxed)
}

/// Opens listeners and files, and starts the threads. Must be called inside a runtime.
pub async fn start(
    mut config: Config,
    host: Host,
    stops: &Stops,
    is_move_accepted: bool,
) -> Result<(Life, Arc<Member>), Error> {
    resources::resolve(&mut config);
    let tokens = Arc::new(Tokens::new(&config).map_err(Error::other)?);
    listeners::generate_certificates(&mut config).map_err(Error::other)?;
    let audit = AuditLog::open(&config.audit, service::PATHS).map_err(Error::other)?;
    let config = Arc::new(config);

    let started = async {
        let upkeep = Upkeep::open(&config)?;
        let observer = tokens.clone();
        let mut tracer = None;
        let hooks = Hooks {
            on_token_change: Arc::new(move |change| observer.observe(change)),
            holds_log: upkeep.holds_log(),
        };
        let mut on_bound = || tracer = Tracer::start(&config.tracing);
        let opened = start::open(config.clone(), &host, is_move_accepted, &mut on_bound).await?;

        let mut life = Life::start(opened, host, hooks)?;
        let engine = life.engine().clone();
        let audit = match audit.map(|log| log.start(engine.id(), engine.stats().clone())).transpose() {
            Ok(audit) => audit,
            Err(error) => {
                life.stop(End::Stopped);
                return Err(Error::other(error));
            }
        };

        let features = upkeep.features(&engine, stops);
        let member = Arc::new(Member::new(engine, tokens, audit, tracer, features.clone()));
        life.attach(member.clone());
        features.into_iter().for_each(|feature| life.attach(feature));
        Ok((life, member))
    };

    started.await.inspect_err(|_| {
        lifecycle_log::closing(&config);
        lifecycle_log::closed(&config);
    })
}

/// Stops what [`start`] has returned. Returns `end`, or the failure that has happened since.
pub fn stop(life: Life, member: &Member, end: End) -> End {
    let end = life.stop(end);
    member.close();
    lifecycle_log::closed(member.config());
    end
}
