//! How much passes between the gRPC proxy and its member in one round trip.

use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};

use crate::proxy::fixture::{PATIENCE, Proxy};

const RENEWAL: &[u8] = b"\0\0\0\0\x02\x08\x01";
const RENEWALS: usize = 2000;
const WINDOW_BYTES_MIN: usize = 4 << 20;

#[tokio::test]
async fn renewals_and_long_responses_do_not_wait_for_round_trips() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start("grpc-proxy", &listener.local_addr().unwrap().to_string(), &[]);
    let socket = TcpStream::connect(proxy.endpoint()).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post("http://proxy/etcdserverpb.Lease/LeaseKeepAlive");
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    let (_response, mut renewals) = client.send_request(request, false).unwrap();
    renewals.send_data(RENEWAL.repeat(RENEWALS).into(), false).unwrap();

    // This member answers no renewal.
    let member = async {
        let mut server = h2::server::Builder::new();
        server.max_send_buffer_size(WINDOW_BYTES_MIN).initial_connection_window_size(16 << 20);
        let mut connection = server.handshake::<_, Bytes>(listener.accept().await.unwrap().0).await.unwrap();
        let (mut request, mut respond) = connection.accept().await.unwrap().unwrap();
        tokio::spawn(async move { while connection.accept().await.is_some() {} });
        let mut responses = respond.send_response(http::Response::new(()), false).unwrap();
        let mut received_bytes = 0;
        while received_bytes < RENEWALS * RENEWAL.len() {
            received_bytes += request.body_mut().data().await.unwrap().unwrap().len();
        }
        responses.reserve_capacity(WINDOW_BYTES_MIN);
        assert_eq!(responses.capacity(), WINDOW_BYTES_MIN);
    };
    tokio::time::timeout(PATIENCE, member).await.unwrap();
}
