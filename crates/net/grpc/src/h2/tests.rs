//! Runs a connection with test handlers against a client of the `h2` crate.

use std::future::pending;
use std::io::Cursor;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

use http::Request;
use tokio::io::ReadBuf;
use tokio::sync::{Notify, mpsc};

use super::*;
use crate::connections::ConnectionTracker;
use crate::message::Message;

type Client = h2::client::SendRequest<Bytes>;

const LIMITS: Limits = Limits {
    connections_max: 1,
    memory_max_bytes: 512 << 20,
    protocol_timeout: Duration::MAX,
    header_read_timeout: Duration::MAX,
    idle_timeout: None,
    streams_max: None,
    keepalive_interval: Duration::ZERO,
    keepalive_timeout: Duration::ZERO,
    ping_interval_min: Duration::from_secs(1),
};

fn connection<S: AsyncRead + AsyncWrite + Unpin>(socket: S, handler: StreamHandler) -> Http2Connection<S> {
    connection_with(socket, handler, false)
}

fn connection_with<S: AsyncRead + AsyncWrite + Unpin>(
    socket: S,
    handler: StreamHandler,
    is_encrypted: bool,
) -> Http2Connection<S> {
    let handle = ConnectionTracker::new(1, usize::MAX, Default::default()).try_admit().expect("a permit");
    let client = crate::listener::Client {
        remote: crate::listener::Remote::Unix(0),
        local: "".into(),
        is_encrypted,
        certificate: None,
        uses_gateway: false,
        user: Default::default(),
        memory: handle.memory().clone(),
    };
    Http2Connection::new(socket, BytesMut::new(), client, handler, LIMITS, handle)
}

/// Connects a client with a stream window of `window` bytes.
async fn connect(window: u32, handler: StreamHandler) -> Client {
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    tokio::spawn(connection(ours, handler));
    let (client, connection) =
        h2::client::Builder::new().initial_window_size(window).handshake(theirs).await.unwrap();
    tokio::spawn(connection);
    client.ready().await.unwrap()
}

fn request(path: &str) -> Request<()> {
    Request::post(format!("http://test{path}")).body(()).unwrap()
}

async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(10), what).await.expect("timed out")
}

/// Returns a streaming body with one large message, and the sender that keeps it open.
fn long_body() -> (mpsc::Sender<Result<Message, crate::status::Status>>, Body) {
    let (sink, source) = mpsc::channel(4);
    sink.try_send(Ok(Message::Encoded(vec![7; 100_000].into()))).unwrap();
    (sink, Body::from_channel(source, std::sync::Arc::new(())))
}

#[tokio::test]
async fn end_of_a_response_leaves_a_socket_that_buffers_as_tls_does() {
    let (ours, theirs) = tokio::io::duplex(1024);
    let respond = || StreamResponse::Body(Body::unary(Message::Encoded(vec![7; 40_000].into())));
    let buffered = tokio::io::BufWriter::with_capacity(64 * 1024, ours);
    tokio::spawn(connection(buffered, Arc::new(move |_, _, _| Box::pin(async move { respond() }))));
    let (mut client, connection) = h2::client::handshake(theirs).await.unwrap();
    tokio::spawn(connection);
    let (response, _) = client.send_request(request("/long"), true).unwrap();
    let mut body = with_timeout(response).await.unwrap().into_body();
    let mut received = 0;
    while let Some(data) = with_timeout(body.data()).await {
        received += data.unwrap().len();
    }
    assert_eq!(received, 40_005);
}

#[tokio::test]
async fn unread_stream_is_reset_and_the_other_calls_of_its_connection_go_on() {
    let (sink, body) = long_body();
    let body = std::sync::Mutex::new(Some(body));
    let handler: StreamHandler = Arc::new(move |head, _, _| match &head.path[..] {
        b"/long" => Box::pin(std::future::ready(StreamResponse::Body(body.lock().unwrap().take().unwrap()))),
        _ => Box::pin(pending()),
    });
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let mut server = connection(ours, handler);
    let tracker = ConnectionTracker::new(1, usize::MAX, Default::default());
    server.handle = tracker.try_admit().unwrap();
    tokio::spawn(server);
    let (mut client, mut connection) =
        h2::client::Builder::new().initial_window_size(1000).handshake::<_, Bytes>(theirs).await.unwrap();
    let mut pings = connection.ping_pong().unwrap();
    tokio::spawn(connection);
    let (mut other, _) = client.send_request(request("/waits"), true).unwrap();
    let (response, _) = client.send_request(request("/long"), true).unwrap();
    let mut unread = with_timeout(response).await.unwrap().into_body();
    with_timeout(unread.data()).await.unwrap().unwrap();

    assert!(tracker.close_stalled(Duration::ZERO));
    with_timeout(sink.closed()).await;
    with_timeout(pings.ping(h2::Ping::opaque())).await.unwrap();
    assert!(futures_util::FutureExt::now_or_never(&mut other).is_none());
}

#[tokio::test]
async fn only_plain_connections_are_closed_after_many_pings() {
    for is_encrypted in [false, true] {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        tokio::spawn(connection_with(ours, Arc::new(|_, _, _| Box::pin(pending())), is_encrypted));
        let (_client, mut connection) = h2::client::handshake(theirs).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        let ended = tokio::spawn(connection);
        let mut answered = 0;
        while answered < 10 && with_timeout(pings.ping(h2::Ping::opaque())).await.is_ok() {
            answered += 1;
        }
        assert_eq!(answered == 10, is_encrypted, "{answered} pings");
        if !is_encrypted {
            let reason = with_timeout(ended).await.unwrap().unwrap_err().reason();
            assert_eq!(reason, Some(h2::Reason::ENHANCE_YOUR_CALM));
        }
    }
}

#[tokio::test]
async fn client_may_ping_after_each_frame_of_a_long_message() {
    let (sink, body) = long_body();
    let body = std::sync::Mutex::new(Some(body));
    let handler: StreamHandler = Arc::new(move |_, _, _| {
        let body = body.lock().unwrap().take().unwrap();
        Box::pin(async { StreamResponse::Body(body) })
    });
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    tokio::spawn(connection(ours, handler));
    let (mut client, mut connection) =
        h2::client::Builder::new().initial_window_size(1000).handshake::<_, Bytes>(theirs).await.unwrap();
    let mut pings = connection.ping_pong().unwrap();
    tokio::spawn(connection);
    let (response, _) = client.send_request(request("/long"), true).unwrap();
    let mut body = with_timeout(response).await.unwrap().into_body();
    let mut received = 0;
    while received < 100_000 {
        let len = with_timeout(body.data()).await.unwrap().unwrap().len();
        received += len;
        with_timeout(pings.ping(h2::Ping::opaque())).await.unwrap();
        body.flow_control().release_capacity(len).unwrap();
    }
    drop(sink);
}

#[tokio::test(start_paused = true)]
async fn client_that_reads_a_long_message_slowly_is_not_taken_for_dead() {
    const LEN: usize = 8 << 20;
    let handler: StreamHandler = Arc::new(|_, _, _| {
        Box::pin(async { StreamResponse::Body(Body::unary(Message::Encoded(vec![7; LEN].into()))) })
    });
    let (ours, mut theirs) = tokio::io::duplex(64 * 1024);
    let mut server = connection(ours, handler);
    let second = Duration::from_secs(1);
    server.keepalive =
        Keepalive::new(&Limits { keepalive_interval: second, keepalive_timeout: second, ..LIMITS });
    tokio::spawn(server);
    // The preface, the largest windows, and `POST /`.
    let start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\
        \0\0\x06\x04\0\0\0\0\0\0\x04\x7f\xff\xff\xff\0\0\x04\x08\0\0\0\0\0\x70\0\0\0\
        \0\0\x03\x01\x05\0\0\0\x01\x83\x86\x84";
    tokio::io::AsyncWriteExt::write_all(&mut theirs, start).await.unwrap();
    let (mut received, mut buffer) = (0, vec![0; 64 * 1024]);
    while received < LEN {
        tokio::time::sleep(second / 10).await;
        let len = theirs.read(&mut buffer).await.unwrap();
        assert!(len > 0, "closed after {received} bytes");
        received += len;
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_cancels_rapidly_is_slowed_down_and_keeps_its_connection() {
    let (ours, mut theirs) = tokio::io::duplex(1024);
    tokio::spawn(connection(ours, Arc::new(|_, _, _| Box::pin(pending()))));
    let mut frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for stream in (0..25_000_u32).map(|nth| (1 + 2 * nth).to_be_bytes()) {
        // `POST /`, and RST_STREAM with CANCEL.
        frames.extend([&b"\0\0\x03\x01\x04"[..], &stream, b"\x83\x86\x84"].concat());
        frames.extend([&b"\0\0\x04\x03\0"[..], &stream, b"\0\0\0\x08"].concat());
    }
    let start = Instant::now();
    tokio::io::AsyncWriteExt::write_all(&mut theirs, &frames).await.unwrap();
    assert_eq!(start.elapsed().as_secs(), 2, "the clock only advances in the two pauses");
}

#[tokio::test]
async fn reset_of_a_blocked_stream_does_not_affect_others() {
    let proceed = Arc::new(Notify::new());
    let called = Arc::new(Notify::new());
    let handler_called = called.clone();
    let (handler_proceed, (sink, body)) = (proceed.clone(), long_body());
    let body = std::sync::Mutex::new(Some(body));
    let handler: StreamHandler = Arc::new(move |head, _, _| match &head.path[..] {
        b"/long" => {
            let body = body.lock().unwrap().take().unwrap();
            Box::pin(async { StreamResponse::Body(body) })
        }
        _ => {
            handler_called.notify_one();
            let proceed = handler_proceed.clone();
            Box::pin(async move {
                proceed.notified().await;
                StreamResponse::Rejected(StatusCode::OK, crate::status::CANCELED)
            })
        }
    });
    let mut client = connect(10, handler).await;
    let (long, _) = client.send_request(request("/long"), true).unwrap();
    let mut long = with_timeout(long).await.unwrap().into_body();
    assert!(!with_timeout(long.data()).await.unwrap().unwrap().is_empty());
    // The body is blocked by flow control and has no future. The future of the next stream reuses its slot.
    let (slow, _) = client.clone().send_request(request("/slow"), true).unwrap();
    with_timeout(called.notified()).await;
    drop(long);
    with_timeout(sink.closed()).await;
    proceed.notify_one();
    assert!(with_timeout(slow).await.unwrap().status().is_success());
}

#[tokio::test]
async fn handler_task_receives_a_body_larger_than_the_window() {
    const LEN: usize = 5 << 20;
    let (lengths, mut received_lengths) = mpsc::unbounded_channel();
    let handler: StreamHandler = Arc::new(move |_, mut body, _| {
        let lengths = lengths.clone();
        tokio::spawn(async move {
            // The client exhausts its window, which then opens again in small steps.
            tokio::time::sleep(Duration::from_millis(50)).await;
            while let Some(bytes) = body.data().await.unwrap() {
                lengths.send(bytes.len()).unwrap();
                body.release_capacity();
                tokio::task::yield_now().await;
            }
        });
        Box::pin(pending())
    });
    let mut client = connect(1 << 20, handler).await;
    let (_response, mut body) = client.send_request(request("/long"), false).unwrap();
    body.send_data(vec![1; LEN].into(), true).unwrap();
    let all = async {
        let mut all = 0;
        while all < LEN {
            all += received_lengths.recv().await.unwrap();
        }
        all
    };
    assert_eq!(with_timeout(all).await, LEN);
}

/// A socket with fixed input. It accepts `capacity` bytes of output.
struct TestSocket {
    input: Cursor<Vec<u8>>,
    written: Arc<AtomicUsize>,
    capacity: usize,
}

impl AsyncRead for TestSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let rest = self.input.get_ref().len() - self.input.position() as usize;
        if rest == 0 {
            return Poll::Pending;
        }
        let mut bytes = vec![0; rest.min(buf.remaining())];
        std::io::Read::read_exact(&mut self.input, &mut bytes)?;
        buf.put_slice(&bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TestSocket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        let len = bytes.len().min(self.capacity - self.written.load(Ordering::Relaxed));
        self.written.fetch_add(len, Ordering::Relaxed);
        if len == 0 { Poll::Pending } else { Poll::Ready(Ok(len)) }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Creates a connection that requests these paths, of one letter each, with maximum windows. Also returns the counter
/// of bytes written.
fn connect_and_request(
    paths: &[u8],
    capacity: usize,
    handler: StreamHandler,
) -> (Http2Connection<TestSocket>, Arc<AtomicUsize>) {
    let mut input = http2::PREFACE.to_vec();
    input.extend(b"\0\0\x06\x04\0\0\0\0\0\0\x04\x7f\xff\xff\xff");
    input.extend(b"\0\0\x04\x08\0\0\0\0\0\x7f\0\0\0");
    for (nth, path) in paths.iter().enumerate() {
        input.extend(b"\0\0\x06\x01\x05\0\0\0");
        input.extend([2 * nth as u8 + 1, 0x83, 0x86, 0x04, 0x02, b'/', *path]);
    }
    let written = Arc::default();
    let socket = TestSocket { input: Cursor::new(input), written: Arc::clone(&written), capacity };
    (connection(socket, handler), written)
}

fn long_list(len: usize) -> Body {
    let (head, tail) = (Bytes::new(), Bytes::new());
    let records = vec![Bytes::from_static(&[7; 1024]); len / 1024].into();
    Body::unary(Message::List { head, records, tail })
}

/// Polls until the connection is idle. Returns the number of bytes written in each turn.
fn run(
    connection: &mut Http2Connection<TestSocket>,
    woken: &Arc<Woken>,
    written: &AtomicUsize,
) -> Vec<usize> {
    let waker = Waker::from(woken.clone());
    let mut turns = Vec::new();
    woken.0.store(true, Ordering::Relaxed);
    while woken.0.swap(false, Ordering::Relaxed) {
        let before = written.load(Ordering::Relaxed);
        assert!(Pin::new(&mut *connection).poll(&mut Context::from_waker(&waker)).is_pending());
        turns.push(written.load(Ordering::Relaxed) - before);
    }
    turns
}

#[tokio::test]
async fn long_response_yields_between_writes() {
    const LEN: usize = 10 << 20;
    let handler: StreamHandler = Arc::new(|_, _, _| Box::pin(async { StreamResponse::Body(long_list(LEN)) }));
    let (mut connection, written) = connect_and_request(b"a", usize::MAX, handler);
    let writes = run(&mut connection, &Arc::default(), &written);
    assert!(written.load(Ordering::Relaxed) > LEN, "{writes:?}");
    assert!(writes.iter().all(|written| *written < CONNECTION_OUTPUT_BYTES + 100_000), "{writes:?}");
}

#[tokio::test]
async fn handlers_complete_while_the_client_does_not_read() {
    let (proceed, ended) = (Arc::new(Notify::new()), Arc::new(AtomicUsize::new(0)));
    let (handler_proceed, handler_ended) = (proceed.clone(), ended.clone());
    let handler: StreamHandler = Arc::new(move |head, _, _| match &head.path[..] {
        b"/a" => Box::pin(async { StreamResponse::Body(long_list(10 << 20)) }),
        _ => {
            let (proceed, ended) = (handler_proceed.clone(), handler_ended.clone());
            Box::pin(async move {
                proceed.notified().await;
                ended.fetch_add(1, Ordering::Relaxed);
                StreamResponse::Rejected(StatusCode::OK, crate::status::CANCELED)
            })
        }
    });
    let (mut connection, written) = connect_and_request(b"bbba", 100_000, handler);
    let woken = Arc::<Woken>::default();
    run(&mut connection, &woken, &written);
    assert_eq!((written.load(Ordering::Relaxed), ended.load(Ordering::Relaxed)), (100_000, 0));
    for nth in 1..=3 {
        proceed.notify_one();
        assert!(woken.0.load(Ordering::Relaxed), "handler {nth} is woken");
        run(&mut connection, &woken, &written);
        assert_eq!(ended.load(Ordering::Relaxed), nth);
    }
}

/// Encodes a frame.
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
}

#[tokio::test(start_paused = true)]
async fn unread_responses_count_until_they_are_sent_or_reset() {
    const LEN: usize = 10 << 20;
    let handler: StreamHandler = Arc::new(|_, _, _| Box::pin(async { StreamResponse::Body(long_list(LEN)) }));
    let window = |bytes: u32| frame(4, 0, 0, &[&[0, 4][..], &bytes.to_be_bytes()].concat());
    let request = |stream| frame(1, 5, stream, &[0x83, 0x86, 0x04, 0x02, b'/', b'a']);
    let reset = |stream| frame(3, 0, stream, &[0, 0, 0, 8]);
    let (mut connection, written) = connect_and_request(b"", usize::MAX, handler);
    let tracker = ConnectionTracker::new(1, 3 * LEN / 2, Default::default());
    connection.handle = tracker.try_admit().expect("a permit");
    let woken = Arc::<Woken>::default();
    run(&mut connection, &woken, &written);
    let mut unread_after = |frames: &[Vec<u8>]| {
        connection.socket.input = Cursor::new(frames.concat());
        run(&mut connection, &woken, &written);
        connection.unread_bytes
    };
    assert!(unread_after(&[window(0), request(1)]) >= LEN);
    assert_eq!(unread_after(&[reset(1)]), 0);
    assert!(unread_after(&[request(3)]) >= LEN);
    assert_eq!(unread_after(&[window(i32::MAX as u32)]), 0);
    assert!(written.load(Ordering::Relaxed) > LEN);

    // Two responses exceed the limit for all connections.
    connection.socket.input = Cursor::new([window(0), request(5), request(7)].concat());
    run(&mut connection, &woken, &written);
    assert_closes(&mut connection, &woken, &tracker).await;
}

#[tokio::test(start_paused = true)]
async fn abandoned_response_is_reset_instead_of_a_longer_one_that_advances() {
    let handler: StreamHandler = Arc::new(|head, _, _| {
        let len = if &head.path[..] == b"/a" { 2 << 20 } else { 10 << 20 };
        Box::pin(async move { StreamResponse::Body(long_list(len)) })
    });
    let request = |stream, path| frame(1, 5, stream, &[0x83, 0x86, 0x04, 0x02, b'/', path]);
    let (mut connection, written) = connect_and_request(b"", usize::MAX, handler);
    let woken = Arc::<Woken>::default();
    run(&mut connection, &woken, &written);
    let no_window = frame(4, 0, 0, &[0, 4, 0, 0, 0, 0]);
    connection.socket.input = Cursor::new([no_window, request(1, b'a'), request(3, b'b')].concat());
    run(&mut connection, &woken, &written);

    tokio::time::advance(Duration::from_secs(5)).await;
    connection.socket.input = Cursor::new(frame(8, 0, 3, &(2_u32 << 20).to_be_bytes()));
    run(&mut connection, &woken, &written);
    assert!(connection.reset_unread_stream());
    assert_eq!(Vec::from_iter(connection.streams.keys().copied()), [3]);
}

/// Lets a connection stall, and polls it until it ends.
async fn assert_closes(
    connection: &mut Http2Connection<TestSocket>,
    woken: &Arc<Woken>,
    tracker: &ConnectionTracker,
) {
    tokio::time::advance(Duration::from_secs(2)).await;
    assert!(tracker.close_stalled(Duration::from_secs(1)));
    let waker = Waker::from(woken.clone());
    woken.0.store(true, Ordering::Relaxed);
    while Pin::new(&mut *connection).poll(&mut Context::from_waker(&waker)).is_pending() {
        assert!(woken.0.swap(false, Ordering::Relaxed), "the connection was not closed");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_streams_are_reset_down_to_the_budget_and_a_connection_without_other_calls_is_closed() {
    const STREAMS: u8 = 50;
    let sinks = std::sync::Mutex::new(Vec::new());
    let handler: StreamHandler = Arc::new(move |_, _, _| {
        let (sink, body) = long_body();
        sinks.lock().unwrap().push(sink);
        Box::pin(async { StreamResponse::Body(body) })
    });
    let window = |bytes: u32| frame(4, 0, 0, &[&[0, 4][..], &bytes.to_be_bytes()].concat());
    let request = |nth| frame(1, 5, 2 * nth + 1, &[0x83, 0x86, 0x04, 0x02, b'/', b'a']);
    let (mut connection, written) = connect_and_request(b"", usize::MAX, handler);
    let len = 100_000 * usize::from(STREAMS);
    let tracker = ConnectionTracker::new(1, len * 6 / 5, Default::default());
    connection.handle = tracker.try_admit().expect("a permit");
    let woken = Arc::<Woken>::default();
    run(&mut connection, &woken, &written);
    let mut requests = vec![window(0)];
    requests.extend((0..STREAMS).map(request));
    connection.socket.input = Cursor::new(requests.concat());
    run(&mut connection, &woken, &written);
    assert!((len..len + 1000).contains(&connection.unread_bytes), "{}", connection.unread_bytes);

    connection.socket.input = Cursor::new(window(i32::MAX as u32));
    run(&mut connection, &woken, &written);
    assert_eq!((connection.unread_bytes, connection.streams.len()), (0, STREAMS.into()));

    let more = (STREAMS..STREAMS + 70).flat_map(request);
    connection.socket.input = Cursor::new(window(0).into_iter().chain(more).collect());
    run(&mut connection, &woken, &written);
    tokio::time::advance(Duration::from_secs(2)).await;
    while tracker.close_stalled(Duration::from_secs(1)) {
        run(&mut connection, &woken, &written);
    }
    let unread = connection.streams.values().filter(|open| open.unread_bytes > 0).count();
    assert_eq!((unread, connection.streams.len() - unread), (60, STREAMS.into()));

    let resets = (0..STREAMS).flat_map(|nth| frame(3, 0, 2 * nth + 1, &[0, 0, 0, 8]));
    let more = (STREAMS + 70..STREAMS + 75).flat_map(request);
    connection.socket.input = Cursor::new(resets.chain(more).collect());
    run(&mut connection, &woken, &written);
    assert_closes(&mut connection, &woken, &tracker).await;
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn connections_share_the_output_limit_down_to_a_minimum() {
    assert_eq!([0, 1, 8].map(output_max), [CONNECTION_OUTPUT_BYTES; 3]);
    assert_eq!([16, 31].map(output_max), [512 << 10, (8 << 20) / 31]);
    assert_eq!([32, 33, 100_000].map(output_max), [OUTPUT_MAX; 3]);
}

/// Reads up to the next acknowledgement of a ping. Returns the bytes of data before it, and its payload.
async fn read_until_pong(socket: &mut tokio::io::DuplexStream) -> std::io::Result<(usize, Vec<u8>)> {
    const DATA: u8 = 0;
    const PING: u8 = 6;
    const ACK: u8 = 1;
    let mut data_bytes = 0;
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        socket.read_exact(&mut payload).await?;
        match (head[3], head[4]) {
            (DATA, _) => data_bytes += payload.len(),
            (PING, ACK) => return Ok((data_bytes, payload)),
            _ => {}
        }
    }
}

#[tokio::test]
async fn only_the_bandwidth_ping_is_held_until_the_window_is_exhausted() {
    use tokio::io::AsyncWriteExt;

    let bandwidth = vec![2, 4, 16, 16, 9, 14, 7, 7];
    let keepalive = vec![0; 8];
    let handler: StreamHandler =
        Arc::new(|_, _, _| Box::pin(async { StreamResponse::Body(long_list(100_000)) }));
    let (ours, mut theirs) = tokio::io::duplex(64 * 1024);
    tokio::spawn(connection(ours, handler));

    let settings = frame(4, 0, 0, &[]);
    let ping = |payload: &[u8]| frame(6, 0, 0, payload);
    let start = [http2::PREFACE.to_vec(), settings, ping(&bandwidth)].concat();
    theirs.write_all(&start).await.unwrap();
    // The second round trip shows that no acknowledgement has followed the first.
    for _ in 0..2 {
        theirs.write_all(&ping(&keepalive)).await.unwrap();
        assert_eq!(with_timeout(read_until_pong(&mut theirs)).await.unwrap(), (0, keepalive.clone()));
    }

    // `POST /`, whose response exceeds the default windows.
    theirs.write_all(&frame(1, 5, 1, b"\x83\x86\x84")).await.unwrap();
    assert_eq!(with_timeout(read_until_pong(&mut theirs)).await.unwrap(), (65_535, bandwidth));
}

/// Reads frames until the connection is closed or the server sends a ping, and names those that matter for a stop.
async fn frames_of_stop(socket: &mut tokio::io::DuplexStream) -> Vec<String> {
    let (mut frames, mut head) = (Vec::new(), [0; 9]);
    while socket.read_exact(&mut head).await.is_ok() {
        let mut payload = vec![0; usize::from(head[2])];
        socket.read_exact(&mut payload).await.unwrap();
        match (head[3], head[4] & 1) {
            (1, 1) => frames.push(format!("trailers of {}", head[8])),
            (6, 0) => return frames,
            (7, _) => {
                frames.push(format!("GOAWAY {:#x}", u32::from_be_bytes(payload[..4].try_into().unwrap())))
            }
            _ => {}
        }
    }
    frames.push("closed".into());
    frames
}

/// Starts a connection whose first call ends as a watch does at a stop. The next one fails after `delay`.
async fn stopping_connection(delay: Duration) -> tokio::io::DuplexStream {
    let calls = AtomicUsize::new(0);
    let handler: StreamHandler = Arc::new(move |_, _, _| {
        let is_watch = calls.fetch_add(1, Ordering::Relaxed) == 0;
        let stopped = Status::referring(Referral::Stop, "stopped");
        Box::pin(async move {
            if is_watch {
                let source = move |_: &mut Context<'_>| Poll::Ready(Some(Err(stopped.clone())));
                return StreamResponse::Body(Body::from_poll_fn(source, Arc::new(())));
            }
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            StreamResponse::Status(Status::unknown("failed"))
        })
    });
    let (ours, mut theirs) = tokio::io::duplex(64 * 1024);
    tokio::spawn(connection(ours, handler));
    let start = [http2::PREFACE.to_vec(), frame(4, 0, 0, &[]), frame(1, 5, 1, b"\x83\x86\x84")].concat();
    tokio::io::AsyncWriteExt::write_all(&mut theirs, &start).await.unwrap();
    assert_eq!(frames_of_stop(&mut theirs).await, ["GOAWAY 0x7fffffff"]);
    theirs
}

#[tokio::test(start_paused = true)]
async fn stop_answers_a_call_that_crosses_it_and_sends_trailers_only_if_the_connection_stays() {
    for (delay, expected) in [
        (Duration::ZERO, &["GOAWAY 0x3", "trailers of 3", "closed"][..]),
        (Duration::from_secs(1), &["GOAWAY 0x3", "trailers of 1", "trailers of 3", "closed"]),
    ] {
        let (mut socket, start) = (stopping_connection(delay).await, Instant::now());
        let call_and_pong = [frame(1, 5, 3, b"\x83\x86\x84"), frame(6, 1, 0, b"shutdown")].concat();
        tokio::io::AsyncWriteExt::write_all(&mut socket, &call_and_pong).await.unwrap();
        assert_eq!(frames_of_stop(&mut socket).await, expected);
        assert_eq!(start.elapsed(), delay);
    }
}

#[tokio::test(start_paused = true)]
async fn silent_client_delays_a_stop_by_less_than_a_second() {
    let (mut socket, start) = (stopping_connection(Duration::ZERO).await, Instant::now());
    assert_eq!(frames_of_stop(&mut socket).await, ["GOAWAY 0x1", "closed"]);
    assert!(start.elapsed() < Duration::from_secs(1));
}
