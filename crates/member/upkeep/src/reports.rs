//! Asks for and gives the [`Report`] of a member (docs/formats/peers.md). Only this module knows that Go etcd and older
//! releases give the same information at `/members`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use grpc::response_body::Body;
use http::{Request, Response, StatusCode};
use membership::{Answer, Answers, Bootstrap, List, Report, Running, State};
use replica::bootstrap::Beginning;

use engine::end_reason::StartError;
use engine::peer::client::Dialer;
use engine::peer::identity::{self, header_str};

/// The path of a [`Report`] on the peer ports.
pub const PATH: &str = "/balsa/members/1/report";
/// Begins the text of [`Bootstrap::Ready`] at `/members`. The cluster id follows.
const READY: &str = "empty, and ready to found cluster ";
const BYTES_MAX: usize = 2 << 20;
const TIMEOUT: Duration = Duration::from_secs(2);
/// Nothing depends on the pace of a member that does not serve.
const WAITING_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the response for [`PATH`].
pub fn respond(report: &Report) -> Response<Body> {
    // Structs of strings and numbers can always be serialized.
    grpc::page::typed_response(
        StatusCode::OK,
        "application/json",
        serde_json::to_vec(report).unwrap_or_default(),
    )
}

/// Returns the response of a member that does not serve for `/members`, and for all other paths.
pub fn respond_as_text(report: &Report) -> Response<Body> {
    let text = match &report.bootstrap {
        Some(Bootstrap::Ready(cluster)) => format!("{READY}{cluster:x}"),
        Some(Bootstrap::Objects(reason)) => reason.clone(),
        None => String::new(),
    };
    let mut response = grpc::page::text_response(StatusCode::SERVICE_UNAVAILABLE, text);
    identity::add_member_name(response.headers_mut(), &report.name);
    response
}

/// Asks at each of `addresses`. Only members with a members file report.
pub async fn ask(dialer: &Dialer, addresses: Vec<Vec<String>>) -> Answers {
    ask_each(addresses, |url| async move { parse(&get(dialer, &url, PATH, TIMEOUT).await?, &url) }).await
}

/// Asks all of `list` but the member `own`.
pub async fn ask_others(dialer: &Dialer, list: &List, own: &str) -> Answers {
    let others = list.entries().iter().filter(|listed| listed.name != own);
    ask(dialer, others.map(|listed| listed.peer_urls.clone()).collect()).await
}

/// Like [`ask`], but builds a report from the response of any release of etcd or Balsa.
pub async fn ask_any_release(dialer: &Dialer, addresses: Vec<Vec<String>>) -> Answers {
    ask_each(addresses, |url| async move {
        match parse(&get(dialer, &url, PATH, WAITING_TIMEOUT).await?, &url) {
            Ok(Answer::Report(report)) if is_complete(&report) => Ok(Answer::Report(report)),
            _ => parse_members(&get(dialer, &url, "/members", WAITING_TIMEOUT).await?).map(Answer::Report),
        }
    })
    .await
}

/// Makes a report of the members that each of `addresses` lists, with a single request.
pub async fn ask_for_members(dialer: &Dialer, addresses: Vec<Vec<String>>, timeout: Duration) -> Answers {
    ask_each(addresses, |url| async move {
        parse_members(&get(dialer, &url, "/members", timeout).await?).map(Answer::Report)
    })
    .await
}

/// Takes the first answer at the URLs of each member.
async fn ask_each<F: Future<Output = Result<Answer, StartError>>>(
    addresses: Vec<Vec<String>>,
    ask_at: impl Fn(String) -> F,
) -> Answers {
    let ask_at = &ask_at;
    let answers = addresses.into_iter().map(|urls| async move {
        let mut silence = Answer::Silent("it has no usable peer URL".into());
        for url in urls.clone() {
            match ask_at(url).await {
                Ok(answer) => return (urls, answer),
                Err(error)
                    if error.downcast_ref().and_then(engine::peer::client::Error::tls_reason).is_some() =>
                {
                    silence = Answer::TlsFailed(error.to_string());
                }
                Err(error) => silence = Answer::Silent(error.to_string()),
            }
        }
        (urls, silence)
    });
    Answers(join_all(answers).await.into_iter().collect())
}

/// Sends a GET request. The connection is not kept, because after a stale DNS answer it would lead to the wrong member
/// forever.
async fn get(
    dialer: &Dialer,
    url: &str,
    path: &str,
    timeout: Duration,
) -> Result<Response<Bytes>, StartError> {
    let request = Request::get(path).header(http::header::CONNECTION, "close").body(Bytes::new())?;
    Ok(dialer.request(url, request, BYTES_MAX, timeout).await?)
}

fn parse(response: &Response<Bytes>, url: &str) -> Result<Answer, StartError> {
    match (response.status(), serde_json::from_slice(response.body())) {
        // Balsa 0.1.7 reports unusable data with the second status.
        (StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE, Ok(report)) => Ok(Answer::Report(report)),
        (StatusCode::OK | StatusCode::NOT_FOUND, _) => Ok(Answer::Unsupported),
        (status, _) => Err(format!("{url} responds with {status}").into()),
    }
}

/// Reads a response of `/members`. It does not tell whether a member that objects is empty.
fn parse_members(response: &Response<Bytes>) -> Result<Report, StartError> {
    let headers = response.headers();
    let name = identity::member_name(headers).unwrap_or_default().to_owned();
    if response.status() != StatusCode::OK {
        let text = String::from_utf8_lossy(response.body());
        let (state, bootstrap) = match text.strip_prefix(READY) {
            Some(cluster) => (State::Empty, Bootstrap::Ready(u64::from_str_radix(cluster, 16)?)),
            None => (State::Incomplete, Bootstrap::Objects(text.to_string())),
        };
        return Ok(Report { name, list: None, state, bootstrap: Some(bootstrap) });
    }

    let members: Option<Vec<store::Member>> = serde_json::from_slice(response.body())?;
    let running = Running {
        cluster: u64::from_str_radix(header_str(headers, identity::CLUSTER_ID), 16)?,
        members: members.unwrap_or_default(),
        beginning: Beginning::of_origin(header_str(headers, identity::ORIGIN)),
        ..Running::default()
    };
    Ok(Report { name, list: None, state: State::Runs(running), bootstrap: None })
}

fn is_complete(report: &Report) -> bool {
    report.bootstrap.is_some() || report.running().is_some_and(|running| !running.members.is_empty())
}
