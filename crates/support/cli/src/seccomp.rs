//! Recognizes errors that a seccomp filter may have caused. The kernel does not mark them, so they look like missing
//! permissions.

use std::sync::LazyLock;

/// What to do about such an error.
pub const HINT: &str = "this process runs under a seccomp filter, which may have refused a system call; find the call \
    with 'strace -f -Z', and allow it in the container's profile or in SystemCallFilter= of the unit. If threads cannot \
    start, update the container runtime: old ones refuse clone3";

/// The texts of `EPERM` and `ENOSYS`, without their first letter, which is lower case in Go's notation.
const REFUSALS: [&str; 2] = ["peration not permitted", "unction not implemented"];

/// Returns whether the process has a filter, and `text` contains an error that filters return.
pub fn may_have_caused(text: &str) -> bool {
    static HAS_FILTER: LazyLock<bool> = LazyLock::new(|| {
        std::fs::read_to_string("/proc/self/status").is_ok_and(|status| status.contains("\nSeccomp:\t2"))
    });
    REFUSALS.iter().any(|refusal| text.contains(refusal)) && *HAS_FILTER
}
