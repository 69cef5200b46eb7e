//! Detects whether an event loop serves only one stream of one connection. A handler may then block the event loop,
//! because no other request has to wait.

use std::cell::Cell;

thread_local! {
    static CONNECTIONS: Cell<usize> = const { Cell::new(0) };
    static SINGLE_STREAM: Cell<bool> = const { Cell::new(false) };
}

/// Counts an open connection of the current event loop until it is dropped.
pub struct OpenConnection(());

impl OpenConnection {
    /// Adds a connection.
    pub fn register() -> OpenConnection {
        CONNECTIONS.set(CONNECTIONS.get() + 1);
        OpenConnection(())
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        CONNECTIONS.set(CONNECTIONS.get().saturating_sub(1));
    }
}

/// Runs `work` for a connection with `streams` open streams.
pub fn with_streams<T>(streams: usize, work: impl FnOnce() -> T) -> T {
    SINGLE_STREAM.set(streams == 1 && CONNECTIONS.get() == 1);
    let done = work();
    SINGLE_STREAM.set(false);
    done
}

/// Returns the number of open connections of the current event loop.
pub fn connections() -> usize {
    CONNECTIONS.get()
}

/// Returns whether the current event loop serves only one stream.
pub fn is_single_stream() -> bool {
    SINGLE_STREAM.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_stream_of_a_single_connection_is_detected() {
        let is_single = |streams| with_streams(streams, is_single_stream);
        assert!(!is_single(1), "not on an event loop");
        let first = OpenConnection::register();
        assert!(is_single(1) && !is_single(2) && !is_single_stream());
        let second = OpenConnection::register();
        assert!(!is_single(1));
        drop(first);
        assert!(is_single(1));
        drop(second);
        assert!(!is_single(1));
    }
}
