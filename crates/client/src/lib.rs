//! A client for etcd clusters. Begin with [`Client::connect`] and [`Client::kv`].
//!
#![doc = include_str!("../README.md")]
mod balancer;
mod calls;
mod codec;
mod dial;
mod election;
mod endpoint;
mod environment;
mod error;
mod events;
mod fault;
mod follow;
mod http;
mod kind;
mod kv;
mod lease;
mod load;
mod lock;
mod options;
pub mod range;
mod refusals;
#[doc(hidden)]
pub mod relay;
mod retry;
mod session;
mod socket;
#[doc(hidden)]
pub mod srv;
mod stream;
mod tokens;
mod txn;
mod unary;
mod watch;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

#[doc(hidden)]
pub use election::Observer;
pub use election::{Election, Leaders, Leadership};
pub use environment::EnvError;
pub use error::Error;
#[doc(hidden)]
pub use error::code_name;
pub use events::Events;
pub use fault::Fault;
pub use follow::{Update, Updates};
pub use kind::ErrorKind;
pub use kv::Kv;
pub use lease::KeepAlive;
pub use lock::LockGuard;
pub use options::Options;
#[doc(hidden)]
pub use options::{ConnectionCallback, ConnectionEvent, FailedAttempt, FailureCallback, Obstacle};
pub use proto;
pub use session::{QueueKey, Session};
pub use stream::Incoming;
pub use tls::ClientFiles;
pub use txn::{Op, Txn, When};
pub use watch::{Progress, Watcher};

use balancer::Balancer;
use dial::TlsSettings;
use proto::etcdserverpb::AuthenticateRequest;
use tokens::Tokens;

async fn within<T>(limit: Option<Duration>, future: impl Future<Output = T>) -> Result<T, Error> {
    tokio::time::timeout(limit.unwrap_or(Duration::MAX), future).await.map_err(|_| Error::Deadline)
}

/// A client of a cluster. Clones are cheap and share one connection.
#[derive(Clone)]
pub struct Client {
    options: Arc<Options>,
    balancer: Arc<Balancer>,
    tls: Arc<TlsSettings>,
    /// Auth tokens, one of which is sent as the metadata `token`. It is renewed when the server rejects it.
    tokens: Arc<parking_lot::RwLock<Tokens>>,
    timeout: Option<Duration>,
    deadline: Option<Instant>,
    accepts_damage: bool,
    /// Whether no call may go without a token.
    requires_token: bool,
}

impl Client {
    /// Creates a client. If `options.user` is set, the client authenticates at once; otherwise it connects with the
    /// first call.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`], [`Error::Files`], or an error of the authentication, except "authentication is not
    /// enabled".
    pub async fn connect(options: Options) -> Result<Client, Error> {
        let client = Client::connect_lazily(options)?;
        client.authenticate().await?;
        Ok(client)
    }

    /// Creates a client that connects with the first call, and authenticates when a server asks for a user.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`] or [`Error::Files`].
    pub fn connect_lazily(options: Options) -> Result<Client, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }

        let tls = Arc::new(TlsSettings::new(&options)?);
        Ok(Client {
            balancer: Arc::new(Balancer::new(&options, &tls)),
            tls,
            tokens: Arc::new(parking_lot::RwLock::new(Tokens::new(options.token.clone()))),
            timeout: options.dial_limit(),
            deadline: None,
            accepts_damage: false,
            requires_token: false,
            options: Arc::new(options),
        })
    }

    /// Sets the timeout of each call. Without one, calls wait until the server responds.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Option<Duration>) -> Client {
        self.timeout = timeout;
        self
    }

    /// Ends all calls and connection attempts at `deadline`, also those of the clients that are made from this one.
    #[must_use]
    #[doc(hidden)]
    pub fn with_deadline(self, deadline: Option<Instant>) -> Client {
        Client { deadline, ..self }
    }

    /// Returns the value of [`Client::with_deadline`].
    #[must_use]
    #[doc(hidden)]
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns the time that a call may take if it begins now.
    fn time_limit(&self) -> Option<Duration> {
        self.timeout.into_iter().chain(self.time_left()).min()
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Lets a member of Balsa answer ranges although it knows that its data is wrong. Only for finding out what differs.
    #[must_use]
    #[doc(hidden)]
    pub fn accepting_damage(self) -> Client {
        Client { accepts_damage: true, ..self }
    }

    /// Returns a client with the same settings that only uses the given endpoint, for requests to a specific member.
    #[must_use]
    pub fn for_endpoint(&self, endpoint: &str) -> Client {
        self.reconnected(Options { endpoints: vec![endpoint.to_owned()], ..(*self.options).clone() })
    }

    /// Returns a client with the same settings and its own connection, which acts only as this user. Each of its calls
    /// carries a token, so that the cluster never falls back on the name in the client's certificate.
    ///
    /// # Errors
    /// An error of the authentication, including "authentication is not enabled". Renewals of the token fail likewise.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Client, Error> {
        let user = Some((name.to_owned(), password.to_owned()));
        let options = Options { user, token: None, ..(*self.options).clone() };
        let client = Client { tokens: Arc::default(), requires_token: true, ..self.reconnected(options) };
        client.authenticate().await?;
        Ok(client)
    }

    fn reconnected(&self, options: Options) -> Client {
        let balancer = Arc::new(Balancer::new(&options, &self.tls));
        Client { balancer, options: Arc::new(options), ..self.clone() }
    }

    /// Returns the configured endpoints.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.options.endpoints
    }

    /// Connects to the first endpoint and closes the connection. Does not retry, unlike calls.
    ///
    /// # Errors
    /// The endpoint does not accept the connection.
    #[doc(hidden)]
    pub async fn check_connection(&self) -> Result<(), Error> {
        let balancer = Balancer::new(&self.options, &self.tls);
        within(self.time_left(), balancer.open_first()).await?.map(drop)
    }

    /// Connects to the first endpoint, and returns the time at which the first certificate that it presents expires.
    /// Returns `None` without TLS, or if the handshake fails.
    #[doc(hidden)]
    pub async fn certificate_expiry(&self) -> Option<SystemTime> {
        within(self.time_left(), self.balancer.first_dialer().certificate_expiry()).await.ok()?
    }

    /// Returns a client that uses the same connection without a password or a token. One from [`Client::log_in`] keeps
    /// them.
    #[must_use]
    #[doc(hidden)]
    pub fn without_user(&self) -> Client {
        if self.requires_token {
            return self.clone();
        }
        let options = Arc::new(Options { user: None, token: None, ..(*self.options).clone() });
        Client { options, tokens: Arc::default(), ..self.clone() }
    }

    /// Exchanges the password for a new token, if there is one. Calls do this by themselves when they need to.
    ///
    /// # Errors
    /// An error of the authentication, except "authentication is not enabled".
    pub async fn authenticate(&self) -> Result<(), Error> {
        let Some((name, password)) = self.options.user.clone() else { return Ok(()) };

        // Some versions of etcd reject even this call if it has an expired token.
        let anonymous = Client { tokens: Arc::default(), ..self.clone() };
        match anonymous.fetch_token(AuthenticateRequest { name, password }).await {
            Ok(response) if self.requires_token && !tokens::is_usable(&response.token) => {
                return Err(tonic::Status::unauthenticated(error::INVALID_TOKEN).into());
            }
            Ok(response) => self.tokens.write().insert(self.endpoints(), response.token),
            Err(Error::Server(status))
                if status.message() == error::AUTH_NOT_ENABLED && !self.requires_token =>
            {
                *self.tokens.write() = Tokens::default();
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
