//! Tests of requests to peers, and helpers for other tests.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Starts a server that sends `response` to one request. Returns its URL, and a task that returns the request.
pub async fn serve_once(response: &'static [u8]) -> (String, tokio::task::JoinHandle<String>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut request = vec![0; 4096];
        let len = socket.read(&mut request).await.unwrap();
        socket.write_all(response).await.unwrap();
        String::from_utf8_lossy(&request[..len]).into_owned()
    });
    (url, server)
}

#[tokio::test]
async fn request_returns_headers_and_body() {
    let (url, server) = serve_once(b"HTTP/1.1 200 OK\r\nX-A: b\r\nContent-Length: 3\r\n\r\nabc").await;
    let dialer = Dialer::new(&Config::default()).unwrap();
    let request = Request::get("/members").body(Bytes::new()).unwrap();
    let response = dialer.request(&url, request, 3, Duration::from_secs(5)).await.unwrap();
    assert_eq!((response.headers()["x-a"].as_bytes(), &response.body()[..]), (&b"b"[..], &b"abc"[..]));
    let request = server.await.unwrap();
    assert!(request.starts_with("GET /members HTTP/1.1\r\n"), "{request}");
    assert!(request.contains(&format!("host: {}\r\n", url.trim_start_matches("http://"))), "{request}");
}

#[tokio::test]
async fn new_connection_counts_only_if_the_peer_answers() {
    let dialer = Dialer::new(&Config::default()).unwrap();
    let (ok, failed) = ("HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 502 Bad Gateway\r\n\r\n");
    for (response, expected) in [(ok, true), (failed, false), ("", false)] {
        let (url, _server) = serve_once(response.as_bytes()).await;
        assert_eq!(dialer.reconnect(&url).await, expected, "{response}");
    }
}

#[tokio::test]
async fn connections_are_reused_until_the_server_closes_them() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    // The server closes each connection after two responses.
    let server = tokio::spawn(async move {
        for _ in 0..3 {
            let (mut socket, _) = listener.accept().await.unwrap();
            for _ in 0..2 {
                assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
                socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await.unwrap();
            }
        }
    });
    let dialer = Dialer::new(&Config::default()).unwrap();
    for count in 1..=6 {
        let request = Request::get("/version").body(Bytes::new()).unwrap();
        let response = dialer.request(&url, request, 10, Duration::from_secs(5)).await.unwrap();
        assert_eq!(&response.body()[..], b"ok");
        // After every second response, wait until the client has noticed that the connection is closed.
        while count % 2 == 0 && dialer.idle.open_count() > 0 {
            tokio::task::yield_now().await;
        }
    }
    server.await.unwrap();
}

#[tokio::test]
async fn timeout_discards_all_idle_connections_to_the_host() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let dialer = Dialer::new(&Config::default()).unwrap();
    // The server responds once on each of two connections, then only on a new, third one.
    let server = tokio::spawn(async move {
        let (mut one, _) = listener.accept().await.unwrap();
        let (mut two, _) = listener.accept().await.unwrap();
        for socket in [&mut one, &mut two] {
            assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
            socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        }
        let (mut new, _) = listener.accept().await.unwrap();
        assert!(new.read(&mut [0; 4096]).await.unwrap() > 0);
        new.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nnew").await.unwrap();
    });
    let send = |timeout| {
        let request = Request::get("/version").body(Bytes::new()).unwrap();
        dialer.request(&url, request, 10, timeout)
    };
    let long = Duration::from_secs(5);
    let (one, two) = tokio::join!(send(long), send(long));
    assert!(one.is_ok() && two.is_ok());
    assert_eq!(dialer.idle.open_count(), 2);
    let timed_out = send(Duration::from_millis(1)).await;
    assert!(matches!(timed_out, Err(Error::Timeout)), "{timed_out:?}");
    assert_eq!(&send(long).await.unwrap().body()[..], b"new");
    server.await.unwrap();
}

#[tokio::test]
async fn too_long_response_is_an_error() {
    let (url, _server) = serve_once(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabcd").await;
    let request = Request::get("/").body(Bytes::new()).unwrap();
    let dialer = Dialer::new(&Config::default()).unwrap();
    let response = dialer.request(&url, request, 3, Duration::from_secs(5)).await;
    assert!(matches!(response, Err(Error::TooLong(3))), "{response:?}");
}

#[test]
fn local_address_is_the_first_advertised_one_that_other_hosts_can_reach() {
    let choose = |is_enabled, urls| {
        let mut config = Config { advertise_peer_urls: Url::parse_list(urls).unwrap(), ..Config::default() };
        config.features.set_member_local_addr = is_enabled;
        Dialer::new(&config).unwrap().local_address.map(|address| address.to_string())
    };
    let urls = "http://0.0.0.0:1,http://127.0.0.1:1,http://192.0.2.1:1,http://192.0.2.2:1";
    assert_eq!(choose(true, urls).as_deref(), Some("192.0.2.1"));
    assert_eq!(choose(false, urls), None);
    assert_eq!(choose(true, "http://[2001:db8::1]:1").as_deref(), Some("2001:db8::1"));
    assert_eq!(choose(true, "http://[::1]:1,http://[::ffff:127.0.0.1]:1,http://m1.example.com:1"), None);
}

#[tokio::test]
async fn connections_come_from_the_local_address() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let local = IpAddr::from([127, 0, 0, 2]);
    let dialer = Dialer { local_address: Some(local), ..Dialer::new(&Config::default()).unwrap() };
    let _connection = dialer.connect(&url, None).await.unwrap();
    assert_eq!(listener.accept().await.unwrap().1.ip(), local);
}

#[tokio::test]
async fn malformed_urls_are_refused() {
    let dialer = Dialer::new(&Config::default()).unwrap();
    for url in ["", "127.0.0.1:1", "http://127.0.0.1"] {
        assert!(matches!(dialer.connect(url, None).await, Err(Error::Url(_))), "{url}");
    }
}

#[tokio::test]
async fn burst_of_requests_reuses_connections() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                while socket.read(&mut [0; 4096]).await.is_ok_and(|len| len > 0) {
                    socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await.unwrap();
                }
            });
        }
    });
    let dialer = Dialer::new(&Config { election_ms: 50_000, ..Config::default() }).unwrap().for_renewals();
    let mut requests = tokio::task::JoinSet::new();
    for _ in 0..400 {
        let (dialer, url) = (dialer.clone(), url.clone());
        requests.spawn(async move {
            let request = Request::post("/leases").body(Bytes::new()).unwrap();
            dialer.request(&url, request, 2, Duration::from_secs(120)).await.unwrap();
        });
    }
    requests.join_all().await;
    assert!(dialer.idle.open_count() < 150, "{} connections", dialer.idle.open_count());
}

#[tokio::test(start_paused = true)]
async fn slow_handshakes_do_not_lower_the_rate_of_new_connections() {
    let dialer = Dialer::new(&Config::default()).unwrap().for_renewals();
    let dialed = std::cell::Cell::new(0);
    let requests = (0..500).map(|_| {
        let dial = async {
            dialed.set(dialed.get() + 1);
            std::future::pending::<Result<_, Error>>().await
        };
        dialer.idle.send("leader", Request::new(Body::Empty), dial)
    });
    let _ = tokio::time::timeout(Duration::from_millis(998), futures_util::future::join_all(requests)).await;
    assert_eq!(dialed.get(), 200);
}

#[tokio::test(start_paused = true)]
async fn burst_to_a_closed_port_fails_without_waiting() {
    let dialer = Dialer::new(&Config::default()).unwrap().for_renewals();
    let start = tokio::time::Instant::now();
    let refuse = async || {
        tokio::task::yield_now().await;
        Err(Error::Timeout)
    };
    let requests = (0..500).map(|_| dialer.idle.send("leader", Request::new(Body::Empty), refuse()));
    futures_util::future::join_all(requests).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}
