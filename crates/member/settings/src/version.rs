//! The versions that a member reports.

/// The etcd version that this program is compatible with.
pub const ETCD_VERSION: &str = "3.7.5";
/// Version of Balsa.
pub const BALSA_VERSION: &str = env!("CARGO_PKG_VERSION");
/// Commit from which the program was built.
pub const GIT_SHA: &str = match option_env!("BALSA_GIT_SHA") {
    Some(sha) => sha,
    None => "Not provided",
};
/// Replaces the Go version in the output of etcd.
pub const GO_VERSION: &str = "none, this is Rust";

/// Returns Go's name of the processor architecture.
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
