//! What the program does for the process as a whole: the allocator and systemd.

use std::time::Duration;

use crate::log;

const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the allocator return free memory to the system after a burst of requests. By itself, mimalloc does this only
/// after many further allocations, which may take hours.
pub async fn return_memory() {
    // Free memory is kept for one second instead of four, because it counts against a memory limit.
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    loop {
        tokio::time::sleep(RETURN_INTERVAL).await;
        mimalloc::collect(false);
    }
}

/// Notifies systemd that the member is ready, if the unit has `Type=notify`.
pub fn notify_ready() {
    #[cfg(target_os = "linux")]
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let Some(path) = std::env::var_os("NOTIFY_SOCKET").filter(|p| !p.is_empty()) else { return };
    log::info!("notifying init daemon");
    let text = path.to_string_lossy().into_owned();
    let to = match text.strip_prefix('@') {
        #[cfg(target_os = "linux")]
        Some(name) => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(&path),
    };
    let sent = to.and_then(|to| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &to));
    match sent {
        Ok(_) => log::info!("successfully notified init daemon"),
        Err(error) => log::error!("failed to notify systemd for readiness", "error" = error.to_string()),
    }
}
