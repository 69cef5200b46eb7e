//! Keep-alive of HTTP/2 connections: pings clients that are silent, and limits the rate of their pings.

use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use super::connections::Limits;

/// Number of early pings that are tolerated, as in gRPC for Go.
const STRIKES_MAX: u32 = 2;
/// Minimum interval between the pings of a client without open streams.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);

/// Keep-alive state of a connection.
pub struct Keepalive {
    interval: Duration,
    timeout: Duration,
    ping_interval_min: Duration,
    last_read: Instant,
    /// The timer for the next ping or timeout. `None` if the server does not ping.
    timer: Option<Pin<Box<Sleep>>>,
    /// The number of acknowledged pings when the pending ping was sent. `None` if no ping is pending.
    pongs_at_ping: Option<u64>,
    last_ping: Option<Instant>,
    strikes: u32,
}

/// What the connection has to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing.
    None,
    /// Send a ping.
    Ping,
    /// Close the connection, because the client does not respond.
    Close,
}

impl Keepalive {
    /// Starts the timer. Must be called inside a runtime.
    pub fn new(limits: &Limits) -> Keepalive {
        let interval = limits.keepalive_interval;
        let is_enabled = !interval.is_zero() && !limits.keepalive_timeout.is_zero();
        Keepalive {
            interval,
            timeout: limits.keepalive_timeout,
            ping_interval_min: limits.ping_interval_min,
            last_read: Instant::now(),
            timer: is_enabled.then(|| Box::pin(tokio::time::sleep(interval))),
            pongs_at_ping: None,
            last_ping: None,
            strikes: 0,
        }
    }

    /// Records that data was received, or another sign that the client is alive.
    pub fn on_read(&mut self) {
        self.last_read = Instant::now();
    }

    /// Returns when data was last received.
    pub fn last_read(&self) -> Instant {
        self.last_read
    }

    /// Records that data was sent on a stream, which permits the client to ping again.
    pub fn on_send(&mut self) {
        self.strikes = 0;
        self.last_ping = None;
    }

    /// Records a ping of the client. Returns true if the client pings too often.
    pub fn is_ping_flood(&mut self, streams: usize) -> bool {
        let now = Instant::now();
        let interval = if streams == 0 { IDLE_PING_INTERVAL } else { self.ping_interval_min };
        let previous_ping = self.last_ping.replace(now);
        if previous_ping.is_some_and(|previous| now < previous + interval) {
            self.strikes += 1;
        }
        self.strikes > STRIKES_MAX
    }

    /// Returns the action that is due, and wakes the task of `cx` for the next one. `pongs` is the number of
    /// acknowledged pings.
    pub fn poll(&mut self, cx: &mut Context<'_>, pongs: u64) -> Action {
        let Some(timer) = &mut self.timer else { return Action::None };
        while timer.as_mut().poll(cx).is_ready() {
            let ping_at = self.last_read + self.interval;
            match self.pongs_at_ping.take() {
                Some(before) if before == pongs && ping_at <= Instant::now() => return Action::Close,
                None if ping_at <= Instant::now() => {
                    self.pongs_at_ping = Some(pongs);
                    timer.as_mut().reset(Instant::now() + self.timeout);
                    // Register the waker for the new deadline.
                    let _ = timer.as_mut().poll(cx);
                    return Action::Ping;
                }
                _ => timer.as_mut().reset(ping_at),
            }
        }
        Action::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits {
            connections_max: 1,
            memory_max_bytes: 512 << 20,
            protocol_timeout: Duration::MAX,
            header_read_timeout: Duration::MAX,
            idle_timeout: None,
            streams_max: None,
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(2),
            ping_interval_min: Duration::from_secs(5),
        }
    }

    fn poll(keepalive: &mut Keepalive, pongs: u64) -> Action {
        keepalive.poll(&mut Context::from_waker(std::task::Waker::noop()), pongs)
    }

    #[tokio::test(start_paused = true)]
    async fn silent_client_is_pinged_and_then_disconnected() {
        let mut keepalive = Keepalive::new(&limits());
        tokio::time::advance(Duration::from_secs(8)).await;
        keepalive.on_read();
        tokio::time::advance(Duration::from_secs(9)).await;
        assert_eq!(poll(&mut keepalive, 0), Action::None, "last read 9 s ago");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(poll(&mut keepalive, 0), Action::Ping);
        keepalive.on_read();
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(poll(&mut keepalive, 1), Action::None, "the ping was acknowledged");
        tokio::time::advance(Duration::from_secs(8)).await;
        assert_eq!(poll(&mut keepalive, 1), Action::Ping);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(poll(&mut keepalive, 1), Action::None, "one second before the timeout");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(poll(&mut keepalive, 1), Action::Close);
    }

    #[tokio::test(start_paused = true)]
    async fn pings_without_responses_in_between_are_limited() {
        let pings = async |wait: u64, streams, answered| {
            let mut keepalive = Keepalive::new(&limits());
            for nth in 1..10 {
                if answered {
                    keepalive.on_send();
                }
                if keepalive.is_ping_flood(streams) {
                    return Some(nth);
                }
                tokio::time::advance(Duration::from_secs(wait)).await;
            }
            None
        };
        assert_eq!(pings(0, 1, true).await, None);
        assert_eq!(pings(0, 1, false).await, Some(4), "two early pings are tolerated");
        assert_eq!(pings(6, 1, false).await, None);
        assert_eq!(pings(6, 0, false).await, Some(4), "the limit is lower without open streams");
    }
}
