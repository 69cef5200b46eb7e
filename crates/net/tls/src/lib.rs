//! TLS for listeners and outgoing connections, with the settings and rules of etcd.
//!
//! Certificates, keys, CA certificates and revocation lists are read again when their files change. Open connections
//! are only affected if their certificate is revoked or their CA is removed. Error texts are those of Go's libraries,
//! because operators search for them in logs.
//!
//! Unlike Go, a handshake waits up to half a second while changed files are invalid, and a CA file without an intact
//! block fails the start. A server name that is no DNS name prevents resumption, and needs a usable key share in the
//! first message. The peer port offers only http/1.1.

mod accept;
mod address;
mod allow;
mod ca_file;
mod certificate;
mod chain;
mod client_hello;
mod connect;
mod error;
mod event;
mod expiry;
mod files;
#[doc(hidden)]
pub mod fuzz;
mod generate;
mod inventory;
mod long_reads;
mod p521;
mod pem;
#[cfg(feature = "pkcs11")]
mod pkcs11;
mod recheck;
mod revocation;
mod separation;
mod server_name;
mod stream;
mod suites;
mod text;
mod trust;
mod verify;

pub use self::pem::first_pem_block;
pub use accept::{Acceptor, ClientCertificate, Rejected, Role, ServerStream};
pub use certificate::common_name;
pub use chain::is_not_for_clients;
pub use connect::{ClientStream, Connector};
pub use error::{Defect, Error, ErrorKind};
pub use event::{Event, report_events};
pub use expiry::{Expiry, certificate_expiries, server_expiry};
pub use files::{ClientFiles, Files};
pub use generate::{SelfSignedCert, generate_self_signed};
pub use inventory::{key_ids, own_certificate};
pub use long_reads::LongReads;
pub use revocation::check_revocation_list;
pub use rustls::AlertDescription as Alert;
pub use separation::peers_trust_client_ca;
pub use stream::Revocable;
pub use suites::Protocols;
pub use text::{alert_text, error_text, redact_pkcs11_pin};
