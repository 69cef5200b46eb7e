//! Keeps a member out of clusters with etcd 3.4 or older, which crashes at the entry with which it publishes its name.
//!
//! A member of 3.4 that is down during this check can only return as Balsa.

use engine::peer::client::Dialer;
use engine::peer::rpc_client;
use futures_util::future::join_all;
use settings::Config;
use store::{Member, Version};

use crate::Error;

/// Fails if one of `members` answers with a version below 3.5. Members that are down do not count, so that a cluster can
/// be stopped and switched as a whole.
pub(crate) async fn refuse(
    members: impl IntoIterator<Item = &Member>,
    config: &Config,
    dialer: &Dialer,
) -> Result<(), Error> {
    let members = others(members, config);
    let asked = members
        .iter()
        .map(|member| rpc_client::versions(dialer, &member.peer_urls, config.request_timeout()));
    for (member, versions) in members.iter().zip(join_all(asked).await) {
        let Some(version) = versions.ok().and_then(|versions| Version::parse(&versions.server)) else {
            continue;
        };
        if version < Version::V3_5 {
            return Err(Error::Config(format!(
                "member {:x} runs etcd {}.{}, which would crash in a cluster with Balsa: upgrade the cluster to etcd 3.5 \
                 first, or stop all members and start all with Balsa (docs/switching.md)",
                member.id, version.major, version.minor
            )));
        }
    }
    Ok(())
}

/// Returns the members without this one, which does not serve its own URLs yet.
pub(crate) fn others<'a>(members: impl IntoIterator<Item = &'a Member>, config: &Config) -> Vec<&'a Member> {
    let own: Vec<String> = config.advertise_peer_urls.iter().map(ToString::to_string).collect();
    members.into_iter().filter(|member| !member.peer_urls.iter().any(|url| own.contains(url))).collect()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn member(id: u64, version: &str) -> Member {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer_urls = vec![format!("http://{}", listener.local_addr().unwrap())];
        let body = format!(r#"{{"etcdserver":"{version}","etcdcluster":"3.4.0"}}"#);
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
            let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            socket.write_all(response.as_bytes()).await.unwrap();
        });
        Member { id, peer_urls, ..Member::default() }
    }

    #[tokio::test]
    async fn only_a_running_member_of_etcd_3_4_prevents_the_start() {
        let config = Config::default();
        let dialer = Dialer::new(&config).unwrap();
        let down = Member { id: 1, peer_urls: vec!["http://127.0.0.1:1".into()], ..Member::default() };
        refuse(&[down.clone(), member(2, "3.5.0").await], &config, &dialer).await.unwrap();
        let refused = refuse(&[down, member(3, "3.4.23").await], &config, &dialer).await.unwrap_err();
        assert!(refused.to_string().starts_with("member 3 runs etcd 3.4,"), "{refused}");
    }
}
