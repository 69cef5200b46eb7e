//! TLS versions and cipher suites.

use std::sync::{Arc, LazyLock};

use rustls::crypto::aws_lc_rs::kx_group::{
    SECP256R1, SECP256R1MLKEM768, SECP384R1, SECP384R1MLKEM1024, X25519, X25519MLKEM768,
};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, SupportedKxGroup, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite};

use crate::Error;
use crate::p521::Secp521r1;

/// Go's groups for the key exchange. Clients send a key share for the first one.
static FAST_GROUPS: [&dyn SupportedKxGroup; 3] = [X25519MLKEM768, X25519, SECP256R1];
static SLOW_GROUPS: [&dyn SupportedKxGroup; 4] =
    [SECP384R1, &Secp521r1, SECP256R1MLKEM768, SECP384R1MLKEM1024];

static ALL_VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

/// The records that a connection of TLS 1.2 may send. It cannot change its key, so rustls closes it after that. With the
/// default of 2^24 for AES-GCM, a connection would last a day at 200 responses a second. Go has no limit.
const TLS12_RECORDS_MAX: u64 = 1 << 36;

static ALL_SUITES: LazyLock<Vec<SupportedCipherSuite>> =
    LazyLock::new(|| aws_lc_rs::default_provider().cipher_suites.into_iter().map(long_lived).collect());

/// Raises the limit of a suite of TLS 1.2 to [`TLS12_RECORDS_MAX`].
fn long_lived(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let SupportedCipherSuite::Tls12(suite) = suite else { return suite };
    let confidentiality_limit = suite.common.confidentiality_limit.max(TLS12_RECORDS_MAX);
    let common = CipherSuiteCommon { confidentiality_limit, ..suite.common };
    SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*suite })))
}

/// Settings of `--tls-min-version`, `--tls-max-version` and `--cipher-suites`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protocols {
    /// `TLS1.2` or `TLS1.3`; `TLS1.2` if empty.
    pub min_version: String,
    /// `TLS1.2` or `TLS1.3`; `TLS1.3` if empty.
    pub max_version: String,
    /// Cipher suites for TLS 1.2, with their names in Go. An empty list allows all. Does not affect TLS 1.3.
    pub cipher_suites: Vec<String>,
}

impl Protocols {
    /// Checks the versions and suites, as listeners and connectors do.
    ///
    /// # Errors
    /// A version is unknown, or the settings allow no connection.
    pub fn check(&self) -> Result<(), Error> {
        self.versions().and_then(|_| self.provider()).map(drop)
    }

    /// Returns the listed cipher suites that are not used, because they are unknown, weak, or not for TLS 1.2.
    pub fn unsupported_suites(&self) -> impl Iterator<Item = &str> {
        self.cipher_suites.iter().map(String::as_str).filter(|name| suite_of(name).is_none())
    }

    pub(crate) fn versions(&self) -> Result<&'static [&'static SupportedProtocolVersion], Error> {
        match (self.min_version.as_str(), self.max_version.as_str()) {
            ("" | "TLS1.2", "" | "TLS1.3") => Ok(ALL_VERSIONS),
            ("" | "TLS1.2", "TLS1.2") => Ok(&ALL_VERSIONS[1..]),
            ("TLS1.3", "" | "TLS1.3") => Ok(&ALL_VERSIONS[..1]),
            ("TLS1.3", "TLS1.2") => {
                Err(Error::new("min version (TLS1.3) is greater than max version (TLS1.2)"))
            }
            ("" | "TLS1.2" | "TLS1.3", other) | (other, _) => {
                let text = format!("unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)");
                Err(Error::new(text))
            }
        }
    }

    /// Returns a crypto provider with the allowed suites, in the order in which servers prefer them.
    ///
    /// # Errors
    /// Only TLS 1.2 is allowed, but none of the listed suites is supported. Suites without forward secrecy and suites
    /// with CBC, 3DES or RC4 are not supported.
    pub(crate) fn provider(&self) -> Result<Arc<CryptoProvider>, Error> {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites = ALL_SUITES.iter().copied().filter(|suite| self.allows(suite)).collect();
        provider.cipher_suites.sort_by_key(|suite| preference(suite.suite()));
        provider.kx_groups = [&FAST_GROUPS[..], &SLOW_GROUPS].concat();

        if self.max_version == "TLS1.2" && provider.cipher_suites.iter().all(|suite| suite.tls13().is_some())
        {
            return Err(Error::new(format!(
                "tls: none of the cipher suites {} is supported; add {} or {}",
                self.cipher_suites.join(","),
                HTTP2_SUITES[0],
                HTTP2_SUITES[1]
            )));
        }
        Ok(Arc::new(provider))
    }

    /// Returns the provider without the slow groups, for clients that also support another group.
    ///
    /// rustls's servers would prefer P-384 to X25519 and P-256. This is slower, and requires a second round trip,
    /// because clients send key shares for the other groups first.
    pub(crate) fn without_slow_groups(provider: &CryptoProvider) -> Arc<CryptoProvider> {
        Arc::new(CryptoProvider { kx_groups: FAST_GROUPS.to_vec(), ..provider.clone() })
    }

    /// Checks that the suites required by HTTP/2 are allowed.
    pub(crate) fn check_http2(&self) -> Result<(), Error> {
        let is_required = |name: &String| HTTP2_SUITES.contains(&name.as_str());
        if self.cipher_suites.is_empty() || self.cipher_suites.iter().any(is_required) {
            return Ok(());
        }
        Err(Error::of(
            crate::ErrorKind::NoSuiteForHttp2,
            format!(
                "http2: TLSConfig.CipherSuites is missing an HTTP/2-required AES_128_GCM_SHA256 cipher (need at least one of \
             {} or {})",
                HTTP2_SUITES[0], HTTP2_SUITES[1]
            ),
        ))
    }

    fn allows(&self, suite: &SupportedCipherSuite) -> bool {
        if suite.tls13().is_some() {
            return self.max_version != "TLS1.2";
        }
        let is_named = |name: &String| suite_of(name) == Some(suite.suite());
        self.min_version != "TLS1.3"
            && (self.cipher_suites.is_empty() || self.cipher_suites.iter().any(is_named))
    }
}

/// Suites of which HTTP/2 requires at least one (RFC 9113, section 9.2.2).
const HTTP2_SUITES: [&str; 2] =
    ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"];

/// Returns the sort key of a suite. AES-128-GCM comes first, like in Go on processors with AES instructions.
fn preference(suite: CipherSuite) -> usize {
    use CipherSuite::*;
    match suite {
        TLS13_AES_128_GCM_SHA256 => 0,
        TLS13_AES_256_GCM_SHA384 => 1,
        TLS13_CHACHA20_POLY1305_SHA256 => 2,
        TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 => 3,
        TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 => 4,
        TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 => 5,
        TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 => 6,
        _ => 7,
    }
}

fn suite_of(go_name: &str) -> Option<CipherSuite> {
    use CipherSuite::*;
    Some(match go_name.trim_end_matches("_SHA256").trim_end_matches("_SHA384") {
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM" => TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM" => TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        "TLS_ECDHE_RSA_WITH_AES_128_GCM" => TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        "TLS_ECDHE_RSA_WITH_AES_256_GCM" => TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" => TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_that_can_change_their_key_have_a_low_limit_of_records() {
        for suite in &Protocols::default().provider().unwrap().cipher_suites {
            let is_gcm = format!("{:?}", suite.suite()).contains("GCM");
            let (limit, expected) = match suite {
                SupportedCipherSuite::Tls12(suite) => (suite.common.confidentiality_limit, 1 << 36),
                SupportedCipherSuite::Tls13(suite) => (suite.common.confidentiality_limit, 1 << 24),
            };
            assert_eq!(limit, if is_gcm { expected } else { u64::MAX }, "{suite:?}");
        }
    }
}
