//! Floors of loads that move many bytes. They go from memory over loopback to the disk, and nothing checks them.
use std::fs::File;
use std::io::{Error, Read, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

use super::log::{BLOCK_BYTES, bypass_page_cache};

/// A snapshot is sent in parts side by side, so that the disk never waits for a socket.
const SNAPSHOT_PARTS: usize = 4;
const SNAPSHOT_BATCH_BYTES: usize = 2 << 20;

/// What a transfer has taken.
pub struct Took {
    pub time: Duration,
    /// The CPU time of all receivers.
    pub cpu: Duration,
}

/// Sends batches to a leader, which passes them on to the other members. Each member syncs its log after each batch,
/// and its database at the end.
pub fn replicate(dir: &Path, members: usize, batches: u64, batch_bytes: usize) -> Result<Took> {
    let transfer = Transfer { batches, batch_bytes: batch_bytes.next_multiple_of(BLOCK_BYTES) };
    let (client, leader) = socket_pair()?;
    let (to_followers, followers): (Vec<_>, Vec<_>) =
        (1..members).map(|_| socket_pair()).collect::<Result<_>>()?;
    let followers = followers.into_iter().map(|socket| (socket, Vec::new()));

    let mut receivers = Vec::new();
    for (socket, followers) in [(leader, to_followers)].into_iter().chain(followers) {
        let log = Some(transfer.create_file(dir)?);
        receivers.push(Receiver { socket, followers, log, database: transfer.create_file(dir)? });
    }
    transfer.run(vec![client], receivers)
}

/// Returns the time to send `bytes`, write them once, and sync them at the end.
pub fn send_snapshot(dir: &Path, bytes: u64) -> Result<Duration> {
    let batches = bytes.div_ceil((SNAPSHOT_PARTS * SNAPSHOT_BATCH_BYTES) as u64);
    let transfer = Transfer { batches, batch_bytes: SNAPSHOT_BATCH_BYTES };

    let mut senders = Vec::new();
    let mut receivers = Vec::new();
    for _ in 0..SNAPSHOT_PARTS {
        let (sender, socket) = socket_pair()?;
        senders.push(sender);
        receivers.push(Receiver {
            socket,
            followers: vec![],
            log: None,
            database: transfer.create_file(dir)?,
        });
    }
    Ok(transfer.run(senders, receivers)?.time)
}

fn socket_pair() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let sender = TcpStream::connect(listener.local_addr()?)?;
    sender.set_nodelay(true)?;
    Ok((sender, listener.accept()?.0))
}

struct Receiver {
    socket: TcpStream,
    followers: Vec<TcpStream>,
    log: Option<File>,
    database: File,
}

/// What each socket carries and each file takes.
#[derive(Clone, Copy)]
struct Transfer {
    batches: u64,
    /// A multiple of [`BLOCK_BYTES`].
    batch_bytes: usize,
}

impl Transfer {
    fn create_file(self, dir: &Path) -> Result<File> {
        let file = tempfile::tempfile_in(dir)?;
        file.set_len(self.batches * self.batch_bytes as u64)?;
        file.sync_all()?;
        bypass_page_cache(&file);
        Ok(file)
    }

    /// Gives each sender and receiver a thread. One that fails closes its sockets, which ends its peers.
    fn run(self, senders: Vec<TcpStream>, receivers: Vec<Receiver>) -> Result<Took> {
        let mut batch = vec![0; self.batch_bytes];
        fastrand::Rng::with_seed(1).fill(&mut batch);
        let batch = batch.as_slice();

        let start = Instant::now();
        std::thread::scope(|scope| {
            for mut sender in senders {
                // After an error, the receiver reports the missing bytes.
                scope.spawn(move || (0..self.batches).try_for_each(|_| sender.write_all(batch)));
            }
            let threads: Vec<_> =
                receivers.into_iter().map(|receiver| scope.spawn(move || self.receive(receiver))).collect();
            let results: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
            let mut took = Took { time: start.elapsed(), cpu: Duration::ZERO };

            for result in results {
                let (_, cpu) = result.map_err(|_| Error::other("the thread of a receiver failed"))??;
                took.cpu += cpu;
            }
            Ok(took)
        })
    }

    /// Returns the receiver, so that its files are deleted after the measurement, and the CPU time of its thread.
    fn receive(self, mut receiver: Receiver) -> Result<(Receiver, Duration)> {
        let mut buffer = vec![0u8; self.batch_bytes + BLOCK_BYTES];
        let aligned = buffer.as_ptr().align_offset(BLOCK_BYTES);
        let batch = &mut buffer[aligned..][..self.batch_bytes];

        for _ in 0..self.batches {
            receiver.socket.read_exact(batch)?;
            for follower in &mut receiver.followers {
                follower.write_all(batch)?;
            }
            if let Some(log) = &mut receiver.log {
                log.write_all(batch)?;
                log.sync_data()?;
            }
            receiver.database.write_all(batch)?;
        }
        receiver.database.sync_data()?;
        Ok((receiver, clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into()))
    }
}
