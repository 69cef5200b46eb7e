//! Asks the name servers one question. Dropping the future closes its sockets.
//!
//! hickory only encodes and decodes the messages. Its resolver does not ask the next server if one refuses.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::RData;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::config::Config;
use super::literal::wildcard_for;

/// Time after which the next server is asked, too. Dials end before the timeout of a silent server.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);
/// Size of responses over UDP that are not fragmented.
const UDP_BYTES_MAX: u16 = 1232;
/// The flag TC in the third byte of a message.
const TRUNCATED: u8 = 0b10;

/// Returns the records that answer the question. There are none if a server denies that they exist.
///
/// The questions for one name share `found`. Once one has records, a denial of the other does not wait for silent servers.
pub(super) async fn ask(config: &Config, question: Query, found: &Notify) -> Result<Vec<RData>, String> {
    let mut failure = String::new();
    for _ in 0..config.attempts {
        let mut servers = config.servers.iter().enumerate();
        let mut running = JoinSet::new();
        let mut is_denied = false;
        loop {
            if !is_denied && let Some((at, server)) = servers.next() {
                let response =
                    timeout(config.timeout, ask_server(*server, question.clone(), config.uses_tcp));
                running.spawn(async move { (at, response.await) });
            }

            let ended = tokio::select! {
                ended = running.join_next() => ended,
                () = sleep(NEXT_SERVER_DELAY) => continue,
                () = found.notified(), if is_denied => None,
            };

            match ended.transpose().map_err(|error| error.to_string())? {
                Some((_, Ok(Ok(records)))) if !records.is_empty() => {
                    found.notify_one();
                    return Ok(records);
                }
                Some((0, Ok(Ok(_)))) => return Ok(Vec::new()),
                // An earlier server that is slow may know private names.
                Some((_, Ok(Ok(_)))) => is_denied = true,
                Some((_, Ok(Err(error)))) => failure = error.to_string(),
                Some((_, Err(_))) => failure = "i/o timeout".into(),
                None if is_denied => return Ok(Vec::new()),
                None => break,
            }
        }
    }
    Err(failure)
}

async fn ask_server(server: SocketAddr, question: Query, uses_tcp: bool) -> io::Result<Vec<RData>> {
    // The id is random.
    let mut query = Message::query();
    let mut edns = Edns::new();
    let kind = question.query_type();
    edns.set_max_payload(UDP_BYTES_MAX);
    query.add_query(question).set_edns(edns).metadata.recursion_desired = true;

    let response = if !uses_tcp && let Some(response) = over_udp(server, &query).await? {
        response
    } else {
        over_tcp(server, &query).await?
    };

    let header = response.metadata;
    // A server that neither has the zone nor asks others says nothing about the name.
    let is_lame = !header.authoritative && !header.recursion_available && response.answers.is_empty();
    match header.response_code {
        ResponseCode::NXDomain => Ok(Vec::new()),
        ResponseCode::NoError if is_lame => Err(io::Error::other("lame referral")),
        ResponseCode::NoError => {
            let answers = response.answers.into_iter().map(|record| record.data);
            Ok(answers.filter(|data| data.record_type() == kind).collect())
        }
        _ => Err(io::Error::other("server misbehaving")),
    }
}

/// Returns `None` if the response is truncated. Ignores other datagrams, which may be forged.
async fn over_udp(server: SocketAddr, query: &Message) -> io::Result<Option<Message>> {
    let socket = UdpSocket::bind(wildcard_for(server)).await?;
    let sent = query.to_vec().map_err(io::Error::other)?;
    socket.connect(server).await?;
    socket.send(&sent).await?;

    let mut buffer = vec![0; usize::from(UDP_BYTES_MAX) + 1];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // A truncated message may end within a record, so only its id is compared.
        let has_same_id = length > 2 && buffer[..2] == sent[..2];
        if has_same_id && (buffer[2] & TRUNCATED != 0 || length == buffer.len()) {
            return Ok(None);
        }
        if let Some(response) = decode_response(&buffer[..length], query) {
            return Ok(Some(response));
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let mut socket = TcpStream::connect(server).await?;
    let sent = query.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(sent.len()).map_err(io::Error::other)?;
    socket.write_all(&[&length.to_be_bytes()[..], &sent].concat()).await?;

    let mut buffer = vec![0; socket.read_u16().await?.into()];
    socket.read_exact(&mut buffer).await?;
    decode_response(&buffer, query).ok_or_else(|| io::Error::other("invalid DNS response"))
}

fn decode_response(bytes: &[u8], query: &Message) -> Option<Message> {
    Message::from_vec(bytes).ok().filter(|message| {
        message.metadata.message_type == MessageType::Response
            && message.metadata.id == query.metadata.id
            && message.queries == query.queries
    })
}
