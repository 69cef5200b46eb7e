//! Invocation of a command: its flags and arguments, and the connection to the cluster.
use std::time::Duration;

use bytes::Bytes;
use cli::Format;
use client::{Client, Error, Options};

use crate::failure::{Failure, code};
use crate::flag::Flags;
use crate::global::Global;
use crate::print::{Output, Style};
use crate::{connections, past};

/// Flags and arguments of a command.
pub struct Call {
    pub flags: Flags,
    pub args: Vec<Bytes>,
    /// The whole command line, including `--`.
    pub line: Vec<Bytes>,
}

/// Connection of a command to the cluster.
pub struct Session {
    pub client: Client,
    pub style: Style,
    pub command_timeout: Duration,
}

impl Call {
    /// Returns an argument as text, or an empty string if it is missing. An argument that is not text is an error.
    pub fn text(&self, at: usize) -> Result<String, Failure> {
        let arg = self.args.get(at).map_or(&[][..], |arg| arg);
        let text = std::str::from_utf8(arg);
        text.map(str::to_owned)
            .map_err(|_| Failure::args(format!("the argument {} is not valid UTF-8", golang::quote(arg))))
    }

    /// Connects to the cluster. Unary calls use `--command-timeout`.
    pub async fn session(&mut self) -> Result<Session, Failure> {
        self.session_as("etcd-client").await
    }

    /// Connects to the cluster for a command that waits without a limit in etcdctl 3.7. Calls only have a timeout if
    /// `--command-timeout` is set.
    pub async fn waiting_session(&mut self) -> Result<Session, Failure> {
        let session = self.session().await?;
        let limit = self.flags.changed("command-timeout").then_some(session.command_timeout);
        Ok(Session { client: session.client.with_timeout(limit), ..session })
    }

    /// Connects with [`connect_bulk`], for a command that prints text or JSON. Each call uses `--command-timeout`.
    pub async fn bulk_session(&mut self) -> Result<Session, Failure> {
        let Global { style, options, command_timeout } = Global::resolve(&mut self.flags, "client").await?;
        style.format.require(&[Format::Simple, Format::Json])?;
        let client = connect_bulk(options, &self.flags).await?.with_timeout(Some(command_timeout));
        Ok(Session { client, style, command_timeout })
    }

    /// Like [`Call::session`]. `logger` is the logger name in log lines.
    pub async fn session_as(&mut self, logger: &'static str) -> Result<Session, Failure> {
        let global = Global::resolve(&mut self.flags, logger).await?;
        Session::open(global).await
    }

    /// Like [`Call::session`], for `watch`, which has environment variables of its own.
    pub async fn watch_session(&mut self) -> Result<Session, Failure> {
        let global = Global::resolve_for_watch(&mut self.flags, "etcd-client").await?;
        Session::open(global).await
    }
}

/// Creates a client for a cluster. From now on, the user is told why connections fail.
pub async fn connect(options: Options) -> Result<Client, Failure> {
    connections::enable();
    Client::connect(options).await.map_err(connection_failure)
}

/// Creates a client for a command that sends many requests and expects some to be refused, which is not logged.
pub async fn connect_bulk(mut options: Options, flags: &Flags) -> Result<Client, Failure> {
    options.on_failed_attempt = None;
    // The members decide how large a value may be.
    if !flags.changed("max-request-bytes") {
        options.max_send_bytes = past::RESPONSE_BYTES_MAX;
    }
    connect(options).await
}

/// Returns the failure of a command that cannot create a client.
pub fn connection_failure(error: Error) -> Failure {
    match error {
        Error::Files(error) => Failure::from(error).with_code(code::BAD_ARGS),
        error => Failure::from(error).with_code(code::CONNECTION),
    }
}

impl Session {
    async fn open(global: Global) -> Result<Session, Failure> {
        let Global { style, options, command_timeout } = global;
        let client = connect(options).await?.with_timeout(Some(command_timeout));
        Ok(Session { client, style, command_timeout })
    }

    pub fn show(&self, output: &Output<'_>) -> Result<(), Failure> {
        self.style.show(output)
    }
}
