//! Certificates that are created with `openssl`, as operators do. All functions panic if it fails.
use std::path::{Path, PathBuf};

use crate::process;

/// A CA, with a directory for its files.
pub struct TestCa {
    dir: PathBuf,
    name: String,
}

/// Paths of a certificate and its key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub cert: String,
    /// The private key.
    pub key: String,
}

/// Key usage of a certificate.
#[derive(Clone, Copy)]
pub enum Usage {
    /// Only for listeners.
    Server,
    /// Only for clients.
    Client,
    /// Members also use their certificates for connections to other members.
    Both,
}

/// Runs `openssl`, which must succeed.
pub fn openssl(args: &[&str]) {
    process::run(process::command("openssl").args(args)).unwrap_or_else(|error| panic!("{error}"));
}

impl TestCa {
    /// Creates a CA with the common name `name`.
    pub fn new(dir: &Path, name: &str) -> TestCa {
        let authority = TestCa { dir: dir.to_owned(), name: name.to_owned() };
        let (key, subject) = (authority.path("key"), format!("/CN={name}"));
        openssl(&["ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", &key]);
        // Python refuses a CA without a key usage.
        let limits = ["-days", "30", "-addext", "keyUsage=critical,keyCertSign,cRLSign,digitalSignature"];
        openssl(
            &[
                &["req", "-x509", "-new", "-key", &key, "-subj", &subject, "-out", &authority.file()],
                &limits[..],
            ]
            .concat(),
        );
        authority
    }

    /// Returns the path of the CA's certificate.
    pub fn file(&self) -> String {
        self.path("pem")
    }

    fn path(&self, extension: &str) -> String {
        self.dir.join(format!("{}.{extension}", self.name)).display().to_string()
    }

    /// Issues a certificate with the common name `name`, valid for 127.0.0.1 and localhost.
    pub fn issue(&self, name: &str, usage: Usage) -> Identity {
        self.issue_as(name, name, usage, "IP:127.0.0.1,DNS:localhost")
    }

    /// Issues a certificate with the given file name and alternative names.
    pub fn issue_as(&self, file: &str, name: &str, usage: Usage, names: &str) -> Identity {
        let path = |extension| self.dir.join(format!("{file}.{extension}")).display().to_string();
        let (key, request, extensions, cert) = (path("key"), path("csr"), path("ext"), path("pem"));
        let usage = match usage {
            Usage::Server => "serverAuth",
            Usage::Client => "clientAuth",
            Usage::Both => "serverAuth,clientAuth",
        };
        std::fs::write(&extensions, format!("extendedKeyUsage={usage}\nsubjectAltName={names}\n"))
            .expect("a file");
        let subject = if name.is_empty() { "/O=nobody".to_owned() } else { format!("/CN={name}") };
        openssl(&["ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", &key]);
        openssl(&["req", "-new", "-key", &key, "-subj", &subject, "-out", &request]);
        let (ca_cert, ca_key) = (self.file(), self.path("key"));
        let signed = ["x509", "-req", "-in", &request, "-CA", &ca_cert, "-CAkey", &ca_key, "-CAcreateserial"];
        openssl(&[&signed[..], &["-days", "30", "-extfile", &extensions, "-out", &cert]].concat());
        Identity { cert, key }
    }

    /// Issues another certificate for the key and subject of `name`, with the file name `file` and the given validity
    /// (`YYYYMMDDHHMMSSZ`).
    pub fn issue_within(&self, name: &str, file: &str, from: &str, until: &str) {
        let path = |file: &str| self.dir.join(file).display().to_string();
        let (request, cert, dir) = (path(&format!("{name}.csr")), path(&format!("{file}.pem")), path(""));
        let validity = ["-startdate", from, "-enddate", until];
        let files = ["-batch", "-notext", "-create_serial", "-outdir", &dir, "-in", &request, "-out", &cert];
        self.run_ca(&[&validity[..], &files].concat());
        std::fs::copy(path(&format!("{name}.key")), path(&format!("{file}.key"))).expect("a copy");
    }

    /// Writes a revocation list in PEM with the certificate of `revoked` to `file`.
    pub fn revoke(&self, revoked: &Identity, file: &Path) {
        std::fs::write(self.dir.join("index.txt"), "").expect("a file");
        self.run_ca(&["-revoke", &revoked.cert]);
        self.run_ca(&["-gencrl", "-out", &file.display().to_string()]);
    }

    /// Runs `openssl ca`, which needs a database of certificates.
    fn run_ca(&self, args: &[&str]) {
        let path = |file: &str| self.dir.join(file).display().to_string();
        let (database, serial, config) = (path("index.txt"), path("serial"), path("ca.conf"));
        if !Path::new(&database).exists() {
            std::fs::write(&database, "").expect("a file");
        }
        let text = format!(
            "[ca]\ndefault_ca=this\n[this]\ndatabase={database}\nserial={serial}\ndefault_md=sha256\nunique_subject=no\n\
             default_crl_days=30\ncrl_extensions=crl\npolicy=any\n[any]\ncommonName=optional\n\
             [crl]\nauthorityKeyIdentifier=keyid\n"
        );
        std::fs::write(&config, text).expect("a file");
        let (ca_cert, ca_key) = (self.file(), self.path("key"));
        openssl(&[&["ca", "-config", &config, "-cert", &ca_cert, "-keyfile", &ca_key], args].concat());
    }
}
