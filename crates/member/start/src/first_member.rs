//! Keeps a first member that has lost its disk from bootstrapping its cluster a second time.
//!
//! Its `--initial-cluster` often lists only itself, as under kubeadm, so it knows nobody to ask. But the members that
//! have joined since dial it ten times a second.

use std::collections::BTreeMap;
use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engine::Standby;
use engine::listeners::BoundListener;
use engine::peer::client::Dialer;
use engine::peer::{identity, rpc_client};
use futures_util::future::join_all;
use golang::Url;
use grpc::http1::HttpHandler;
use lifecycle::wait::CALLERS_MAX;
use parking_lot::Mutex;
use settings::{ClusterState, Config};

use crate::{Error, discovery, initial_members};

const LISTEN_TIME: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if the member would bootstrap a cluster alone, although another cluster lists it.
pub(crate) async fn listen(
    config: &Config,
    dialer: &Dialer,
    listeners: &[BoundListener],
    standby: &Standby,
) -> Result<(), Error> {
    let is_alone = config.initial_cluster_state == ClusterState::New
        && !discovery::uses_registry(config)
        && initial_members(config)?.len() == 1;
    // Developers and their tests start such members all the time.
    if !is_alone || config.advertise_peer_urls.iter().all(is_local) {
        return Ok(());
    }

    let callers = Arc::new(Mutex::new(BTreeMap::new()));
    let _ =
        tokio::time::timeout(LISTEN_TIME, standby.answer_peers(listeners, handler(callers.clone()))).await;
    let callers = std::mem::take(&mut *callers.lock());

    // A request proves nothing, so the callers are called back.
    let own_urls = Vec::from_iter(config.advertise_peer_urls.iter().map(ToString::to_string));
    let callers = Vec::from_iter(callers.into_values().map(|urls| identity::callable(&own_urls, urls)));
    let asked = callers.iter().map(|urls| rpc_client::cluster(dialer, urls, CALL_TIMEOUT, false, |_| true));
    let clusters = join_all(asked).await.into_iter().flatten().map(|cluster| cluster.members);
    lifecycle::wait::admit_first_member(&config.name, &own_urls, clusters).map_err(Error::Config)
}

fn is_local(url: &Url) -> bool {
    let host = url.host_name();
    url.is_socket_file() || host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Notes the URLs of each caller, and tells it to try again.
fn handler(callers: Arc<Mutex<BTreeMap<raft::MemberId, Vec<String>>>>) -> HttpHandler {
    Arc::new(move |request, _| {
        let mut callers = callers.lock();
        if callers.len() < CALLERS_MAX {
            callers.extend(identity::sender_of(request.headers()));
        }
        let mut response =
            grpc::page::text_response(http::StatusCode::SERVICE_UNAVAILABLE, "this member is starting");
        // The next request may reach the running member.
        response.headers_mut().insert(http::header::CONNECTION, http::HeaderValue::from_static("close"));
        Box::pin(ready(response))
    })
}
