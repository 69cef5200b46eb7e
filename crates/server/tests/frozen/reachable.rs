//! Types of internal crates that programs reach through exported fields and functions.

use std::fmt::Display;

use member::StartError;
use tls::{Files, Protocols};

use crate::frozen::checks::*;

types! {
    tls::Error [Data + Eq + Display + std::error::Error];
    StartError [Is<Box<dyn std::error::Error + Send + Sync>>];
}

structs! {
    Protocols [Data + Default + Eq] { min_version: String, max_version: String, cipher_suites: Vec<String> }
    Files [Data + Default + Eq] { cert_file: String, key_file: String, client_cert_file: String,
        client_key_file: String, trusted_ca_file: String, crl_file: String, client_cert_auth: bool,
        allowed_cn: Vec<String>, allowed_hostname: Vec<String>, skip_client_san_verification: bool }
}

functions! {
    Protocols::check(this: &Protocols) -> Result<(), tls::Error>;
    Protocols::unsupported_suites(this: &Protocols) -> impl Iterator<Item = &str>;
    Files::is_empty(this: &Files) -> bool;
    Files::requires_client_certificate(this: &Files) -> bool;
}
