//! Closes a connection without losing its last response. If a closed socket has unread input or receives more, the
//! kernel resets the connection, and drops the output that is not delivered yet (RFC 9112, 9.6).

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::connections::ConnectionHandle;

/// Time for the client to close its side.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum input that is discarded: the window of an HTTP/2 connection.
const INPUT_BYTES_MAX: u64 = 4 << 20;

/// Closes the sending side at once, and discards the input until it ends. Gives up when the server stops or has to
/// admit another connection, but not within `delivery` of the last transfer.
pub async fn close(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    handle: &ConnectionHandle,
    delivery: Duration,
) {
    handle.set_unused();
    let drain = async {
        // The sending side may be closed already.
        let _ = socket.shutdown().await;
        tokio::io::copy(&mut socket.take(INPUT_BYTES_MAX), &mut tokio::io::sink()).await
    };
    let give_up = async {
        handle.close_requested().await;
        tokio::time::sleep(delivery.saturating_sub(handle.memory().transfer_age())).await;
    };
    tokio::select! {
        biased;
        _ = tokio::time::timeout(TIMEOUT, drain) => {}
        () = give_up => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::ConnectionTracker;

    #[tokio::test(start_paused = true)]
    async fn late_input_is_accepted_until_the_place_is_needed() {
        let tracker = ConnectionTracker::new(1, usize::MAX, Default::default());
        let (handle, start) = (tracker.admit().await, tokio::time::Instant::now());
        handle.set_busy();
        let (mut client, socket) = tokio::io::duplex(16);
        tokio::spawn(async move { close(socket, &handle, Duration::ZERO).await });
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        client.write_all(&[0; 100]).await.unwrap();
        tracker.admit().await;
        assert!(start.elapsed() < TIMEOUT);
    }
}
