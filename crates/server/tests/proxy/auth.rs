//! Nothing passes from one user of the gRPC proxy to another, or into its log.

use client::{Client, Options, range};
use proto::authpb::Permission;
use proto::etcdserverpb::*;

use crate::proxy::fixture::{Setup, connect, put, watch_of};
use crate::proxy::watches::Stream;
use harness::http::Endpoint;
use harness::http_get;
use harness::server::eventually_async;

const PASSWORD: &str = "the-password";

/// Creates the users `root`, and `reader`, who may read the key `open`. Returns a client of `root`.
async fn enable_auth(setup: &Setup) -> Client {
    let client = setup.proxy.client().await;
    for name in ["root", "reader"] {
        let user = AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
        client.user_add(user).await.unwrap();
        client.role_add(AuthRoleAddRequest { name: name.into() }).await.unwrap();
        client
            .user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
            .await
            .unwrap();
    }
    let perm = Some(Permission { key: "open".into(), ..Default::default() });
    client
        .role_grant_permission(AuthRoleGrantPermissionRequest { name: "reader".into(), perm })
        .await
        .unwrap();
    client.auth_enable(AuthEnableRequest {}).await.unwrap();
    connect(Options {
        user: Some(("root".into(), PASSWORD.into())),
        ..Options::new([setup.proxy.endpoint()])
    })
    .await
}

async fn token(client: &Client, name: &str) -> String {
    client
        .fetch_token(AuthenticateRequest { name: name.into(), password: PASSWORD.into() })
        .await
        .unwrap()
        .token
}

#[tokio::test]
async fn key_that_root_has_read_stays_secret() {
    let mut setup = Setup::start(&["--experimental-enable-grpc-logging", "--debug"]);
    let root = enable_auth(&setup).await;
    put(&root, "secret", "the-value").await;
    let read = RangeRequest { serializable: true, ..range::key("secret") };
    assert_eq!(root.range(read.clone()).await.unwrap().kvs[0].value, "the-value");
    let refused = setup.proxy.client().await.range(read).await.unwrap_err();
    assert_eq!(refused.to_string(), "etcdserver: user name is empty");

    let token = token(&root, "root").await;
    let headers = [("content-type", "application/grpc"), ("authorization", token.as_str())];
    let endpoint = Endpoint { is_http2: true, ..Endpoint::plain(setup.proxy.port) };
    let mut users = endpoint.send("POST", "/etcdserverpb.Auth/UserList", &headers, &[0; 5]).await;
    assert_eq!(users.head().await.header("grpc-status"), "");
    assert!(users.chunk().await.is_some());

    for page in ["/health", "/proxy/health"] {
        assert_eq!(http_get(setup.proxy.port, page).unwrap(), r#"{"health":"true","reason":""}"#);
    }
    let log = setup.proxy.wait_log("UserList");
    assert!(![PASSWORD, "the-value", token.as_str()].iter().any(|secret| log.contains(secret)), "{log}");
}

#[tokio::test]
async fn watch_is_not_shared_with_other_credentials() {
    let setup = Setup::start(&[]);
    let (port, root) = (setup.proxy.port, enable_auth(&setup).await);
    let (of_root, of_reader) = (token(&root, "root").await, token(&root, "reader").await);
    let (_open, created) = Stream::open(port, Some(&of_root), watch_of("secret")).await;
    assert!(!created.canceled);
    for (token, reason) in [(None, "user name is empty"), (Some(&of_reader[..]), "permission denied")] {
        let (_, refusal) = Stream::open(port, token, watch_of("secret")).await;
        let (_, direct) = Stream::open(setup.member.ports.client, token, watch_of("secret")).await;
        assert!(refusal.cancel_reason.ends_with(reason), "{refusal:?}");
        assert_eq!(refusal, direct);
    }
}

#[tokio::test]
async fn watchers_continue_after_the_token_of_the_first_one_has_become_invalid() {
    let setup = Setup::start(&[]);
    let (port, root) = (setup.proxy.port, enable_auth(&setup).await);
    let (of_root, of_reader) = (token(&root, "root").await, token(&root, "reader").await);
    let (mut first, _) = Stream::open(port, Some(&of_reader), watch_of("open")).await;
    let (mut second, _) = Stream::open(port, Some(&of_root), watch_of("open")).await;
    assert_eq!(setup.proxy.watchers(), Some((2, 2)));
    let change = AuthUserChangePasswordRequest {
        name: "reader".into(),
        password: PASSWORD.into(),
        ..Default::default()
    };
    root.user_change_password(change).await.unwrap();
    assert!(first.next().await.canceled);
    assert!(Stream::open(port, Some(&of_reader), watch_of("open")).await.1.canceled);

    let (mut third, _) = Stream::open(port, Some(&token(&root, "reader").await), watch_of("open")).await;
    let revision = put(&root, "open", "").await;
    assert_eq!(second.revisions_until(revision).await, [revision]);
    assert_eq!(third.revisions_until(revision).await, [revision]);
}

#[tokio::test]
#[ignore = "slow: waits for timers"]
async fn expired_token_serves_its_open_stream_and_no_new_one() {
    let setup = Setup::with_member(&[("auth-token-ttl", "3")], &[]);
    let (port, root) = (setup.proxy.port, enable_auth(&setup).await);
    let token = token(&root, "root").await;
    let (mut open, _) = Stream::open(port, Some(&token), watch_of("a")).await;
    eventually_async("the token has expired", async || {
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        Stream::open(setup.member.ports.client, Some(&token), watch_of("a")).await.1.canceled
    })
    .await;

    let created = open.ask(watch_request::RequestUnion::CreateRequest(watch_of("b"))).await;
    assert!(created.created && !created.canceled, "{created:?}");
    let (_, refusal) = Stream::open(port, Some(&token), watch_of("a")).await;
    assert!(refusal.cancel_reason.ends_with("invalid auth token"), "{refusal:?}");
}
