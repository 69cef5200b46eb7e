//! Decides what a member does while it does not serve.
//!
//! This crate is internal to Balsa. Its API may change in any release.

pub mod wait;

/// Returns whether a member with a members file outlives this finding. Its own release must change for a newer version.
pub fn permits_wait(finding: replica::Finding) -> bool {
    finding != replica::Finding::UnsupportedVersion
}
