//! A member reduced to one thread that passes messages over loopback, and syncs each write.
use std::io::{BufReader, ErrorKind, Read, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::time::{ClockId, clock_gettime};

use super::log::Log;

/// The mean size in the Kubernetes workload.
const VALUE_BYTES: usize = 3_000;

/// Encoded as one byte for the kind, and filler in place of the values.
#[derive(Clone, Copy)]
pub enum Message {
    Propose,
    Append,
    Acknowledge,
    Commit,
    Event,
}

impl Message {
    const ALL: [Message; 5] =
        [Message::Propose, Message::Append, Message::Acknowledge, Message::Commit, Message::Event];

    fn encoded_bytes(self) -> usize {
        match self {
            Message::Acknowledge | Message::Commit => 1,
            Message::Propose | Message::Append | Message::Event => 1 + VALUE_BYTES,
        }
    }
}

/// One end of a TCP connection.
pub struct Link {
    socket: BufReader<TcpStream>,
    frame: Vec<u8>,
}

impl Link {
    pub fn pair() -> Result<(Link, Link)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        Ok((Link::new(TcpStream::connect(listener.local_addr()?)?)?, Link::new(listener.accept()?.0)?))
    }

    fn new(socket: TcpStream) -> Result<Link> {
        socket.set_nodelay(true)?;
        Ok(Link { socket: BufReader::new(socket), frame: vec![0; Message::Event.encoded_bytes()] })
    }

    pub fn send(&mut self, message: Message) -> Result<()> {
        self.frame[0] = message as u8;
        self.socket.get_mut().write_all(&self.frame[..message.encoded_bytes()])
    }

    pub fn receive(&mut self) -> Result<Message> {
        self.socket.read_exact(&mut self.frame[..1])?;
        let message = *Message::ALL.get(usize::from(self.frame[0])).ok_or(ErrorKind::InvalidData)?;
        self.socket.read_exact(&mut self.frame[1..message.encoded_bytes()])?;
        Ok(message)
    }
}

pub struct Replica {
    /// The client, followed by the peers.
    links: Vec<Link>,
    log: Log,
    /// Number of entries acknowledged on each link.
    acknowledged: [u64; 3],
    committed: u64,
}

impl Replica {
    /// Creates the leader if there are two peers, or a follower whose only peer is the leader.
    pub fn new(client: Link, peers: Vec<Link>, log: Log) -> Replica {
        Replica {
            links: [client].into_iter().chain(peers).collect(),
            log,
            acknowledged: [0; 3],
            committed: 0,
        }
    }

    /// Serves until a connection is closed. Returns the CPU time of the thread.
    pub fn run(mut self) -> Result<Duration> {
        loop {
            let Err(error) = self.step() else { continue };
            return match error.kind() {
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => {
                    Ok(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into())
                }
                _ => Err(error),
            };
        }
    }

    fn step(&mut self) -> Result<()> {
        let from = self.wait_readable()?;
        let is_leader = self.links.len() == 3;
        match self.links[from].receive()? {
            Message::Propose if is_leader => {
                self.send_to_peers(Message::Append)?;
                self.log.append()
            }
            Message::Propose => self.send_to_peers(Message::Propose),
            Message::Append => {
                self.log.append()?;
                self.send_to_peers(Message::Acknowledge)
            }
            Message::Acknowledge => {
                self.acknowledged[from] += 1;
                if self.acknowledged[from] <= self.committed {
                    return Ok(());
                }
                self.committed += 1;
                self.send_to_peers(Message::Commit)?;
                self.links[0].send(Message::Event)
            }
            Message::Commit => self.links[0].send(Message::Event),
            Message::Event => Err(ErrorKind::InvalidData.into()),
        }
    }

    fn send_to_peers(&mut self, message: Message) -> Result<()> {
        self.links[1..].iter_mut().try_for_each(|peer| peer.send(message))
    }

    /// Returns the index of a link with input.
    fn wait_readable(&self) -> Result<usize> {
        if let Some(buffered) = self.links.iter().position(|link| !link.socket.buffer().is_empty()) {
            return Ok(buffered);
        }
        let sockets = self.links.iter().map(|link| link.socket.get_ref().as_fd());
        let mut polled: Vec<_> = sockets.map(|socket| PollFd::new(socket, PollFlags::POLLIN)).collect();
        poll(&mut polled, PollTimeout::NONE)?;
        Ok(polled.iter().position(|socket| socket.any() != Some(false)).ok_or(ErrorKind::WouldBlock)?)
    }
}
