//! A DNS server on loopback with given records.
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, SRV};
use hickory_proto::rr::{Name, RData, Record};

/// Responds to queries over UDP until it is dropped.
pub struct NameServer {
    pub address: SocketAddr,
    zone: Arc<Mutex<Vec<Record>>>,
    thread: Option<JoinHandle<()>>,
}

impl NameServer {
    /// Starts a server at `address`.
    pub fn start(address: SocketAddr, zone: Vec<Record>) -> io::Result<NameServer> {
        let socket = UdpSocket::bind(address)?;
        let address = socket.local_addr()?;
        let zone = Arc::new(Mutex::new(zone));
        let shared_zone = zone.clone();
        let thread = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok((length, from)) = socket.recv_from(&mut buffer)
                && let Ok(query) = Message::from_vec(&buffer[..length])
            {
                let response =
                    respond(&shared_zone.lock().expect("the zone"), &query).to_vec().expect("a message");
                let _ = socket.send_to(&response, from);
            }
        });
        Ok(NameServer { address, zone, thread: Some(thread) })
    }

    /// Replaces the records. Starting a new server at the same address could fail: a process that another thread starts
    /// at that moment inherits the socket, and keeps the address in use until it has called `exec`.
    #[allow(dead_code, reason = "only some of the tests that include this file use it")]
    pub fn set_zone(&self, zone: Vec<Record>) {
        *self.zone.lock().expect("the zone") = zone;
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        // An invalid query stops the server.
        let sent = UdpSocket::bind((self.address.ip(), 0)).and_then(|s| s.send_to(b"", self.address));
        if sent.is_ok() {
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

/// Returns a resolver that uses this server.
#[allow(dead_code, reason = "only the tests of etcdctl use this")]
pub fn resolver(server: &NameServer) -> nonblocking::net::Resolver {
    nonblocking::net::Resolver::with_server(server.address)
}

fn respond(zone: &[Record], query: &Message) -> Message {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata.authoritative = true;
    let Some(question) = query.queries.first() else { return response };
    response.add_query(question.clone());
    let records: Vec<&Record> = zone.iter().filter(|record| record.name == *question.name()).collect();
    if records.is_empty() {
        response.metadata.response_code = ResponseCode::NXDomain;
    }
    let has_type = |record: &&&Record| record.record_type() == question.query_type();
    response.add_answers(records.iter().filter(has_type).map(|record| (*record).clone()));
    response
}

/// Returns a fully qualified name, which ends with a dot.
pub fn name(text: &str) -> Name {
    Name::from_str(text).expect("a name")
}

/// Returns an SRV record for `_service._tcp.example.com`.
pub fn srv(service: &str, priority: u16, target: &str, port: u16) -> Record {
    let data = SRV::new(priority, 0, port, name(target));
    Record::from_rdata(name(&format!("_{service}._tcp.example.com.")), 60, RData::SRV(data))
}

/// Returns an address record.
pub fn host(text: &str, address: [u8; 4]) -> Record {
    Record::from_rdata(name(text), 60, RData::A(A(address.into())))
}
