//! Behaviour that all clouds share: connections, proxies, listings and conditional reads.

use std::sync::Barrier;

use backup::Objects;

use crate::mock::{Mock, entry, error, ok};
use crate::{assert_fails, names};

#[test]
fn reads_are_concurrent_and_reuse_connections() {
    let all_arrived = Barrier::new(32);
    let mock = Mock::start(move |_| {
        all_arrived.wait();
        error(404, "NoSuchKey")
    });
    let (remote, names) = (mock.s3(&[]).unwrap(), Vec::from_iter((0..32).map(|number| number.to_string())));
    for _ in 0..2 {
        assert_eq!(remote.get_many(&names), vec![Ok(None); 32]);
    }
    assert!(mock.take().iter().all(|request| request.connection < 32));
}

#[test]
fn last_log_object_is_read_without_a_download() {
    let mock = Mock::start(|request| match request.header("if-none-match") {
        "\"tag\"" => (304, String::new()),
        _ => ok("downloaded"),
    });
    let remote = mock.s3(&[]).unwrap();
    for name in ["1/log/1", "1/log/2", "1/parts/1"] {
        remote.create(name, "uploaded".into()).unwrap();
    }
    for (name, expected) in [("1/log/2", "uploaded"), ("1/log/1", "downloaded"), ("1/log/1", "downloaded")] {
        assert_eq!(remote.get(name), Ok(Some(expected.into())));
    }
    assert_eq!(mock.take().pop().unwrap().header("if-none-match"), "\"tag\"");
}

#[test]
fn listing_omits_folder_markers_and_invalid_paths() {
    let keys =
        ["p/", "p/a", "p/a/1", "p/b/", "p/b_$folder$", "p/c//d", "p/../e", "p/f&#10;", "p/g&#39;", "p/h/"];
    let entries = keys.map(|key| entry(key, "")).concat();
    let mock = Mock::start(move |_| ok(&format!("<ListBucketResult>{entries}</ListBucketResult>")));
    assert_eq!(names(&mock.s3(&[]).unwrap(), "", ""), ["a/1", "g'"]);
}

#[test]
fn proxy_gets_its_password_and_errors_do_not() {
    let mock = Mock::start(|_| error(407, ""));
    let proxy = mock.url.replace("http://", "u%40:hunter22@");
    for (variable, endpoint, target) in [
        ("HTTP_PROXY", "http://s3.test", "http://s3.test/bucket/p/name"),
        ("HTTPS_PROXY", "https://s3.test", "s3.test:443"),
    ] {
        let get = |proxy| mock.s3(&[("AWS_ENDPOINT_URL", endpoint), (variable, proxy)])?.get("name");
        assert_fails(get(&proxy), "407 Proxy Authentication Required");
        let request = &mock.take()[0];
        assert_eq!(
            (&*request.target, request.header("proxy-authorization")),
            (target, "Basic dUA6aHVudGVyMjI=")
        );
        assert_fails(get("socks5://u:hunter22@127.0.0.1:1"), &format!("invalid {variable}"));
    }
}
