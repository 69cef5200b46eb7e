//! The clients that were sent to another server. gRPC connects again at once after GOAWAY, and only avoids a server if
//! that attempt fails (docs/decisions/0043).

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::listener::Remote;

/// Time after which a connection whose calls are redirected ends.
pub const REDIRECT_TIME: Duration = Duration::from_secs(1);
/// Time within which a new connection from the same address is taken for that of the dismissed client.
const RECONNECT_TIME: Duration = Duration::from_secs(1);
const DISMISSALS_MAX: usize = 1024;

/// The addresses of dismissed connections, oldest first.
#[derive(Default)]
pub struct Dismissals(Mutex<VecDeque<(Option<IpAddr>, Instant)>>);

impl Dismissals {
    pub fn add(&self, remote: Remote) {
        let mut all = self.0.lock();
        if all.len() == DISMISSALS_MAX {
            all.pop_front();
        }
        all.push_back((remote.ip(), Instant::now()));
    }

    /// Returns whether a new connection must be closed. Each dismissal closes one.
    pub fn take(&self, remote: Remote) -> bool {
        let mut all = self.0.lock();
        let expired = all.partition_point(|(_, at)| at.elapsed() >= RECONNECT_TIME);
        all.drain(..expired);

        let found = all.iter().position(|(ip, _)| *ip == remote.ip());
        found.and_then(|at| all.remove(at)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dismissal_closes_one_prompt_connection_from_its_address() {
        let from = |host, port| Remote::Tcp(([127, 0, 0, host], port).into());
        let dismissals = Dismissals::default();
        dismissals.add(from(1, 1));
        assert_eq!([2, 1, 1].map(|host| dismissals.take(from(host, 2))), [false, true, false]);
        dismissals.add(from(1, 1));
        tokio::time::advance(RECONNECT_TIME).await;
        assert!(!dismissals.take(from(1, 2)));
    }
}
