//! Watches that continue on a new stream, after the last received revision, when their stream breaks.
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tonic::Code;

use crate::codec::encode;
use crate::refusals::refusal_in;
use crate::stream::REQUESTS_MAX;
use crate::{Client, Error, Incoming};

const METHOD: &str = "/etcdserverpb.Watch/Watch";
const PAUSE_BEFORE_REOPENING: Duration = Duration::from_millis(100);
/// A watch fails if the server rejects this many new tokens in a row.
const RENEWALS_MAX: usize = 100;

/// A watch. It returns each revision completely, in order, without gaps or duplicates.
pub struct Watcher {
    client: Client,
    create: WatchCreateRequest,
    stream: Option<(mpsc::Sender<Bytes>, Incoming<WatchResponse>)>,
    is_done: bool,
    /// Whether the response with which each stream confirms the watch is returned too.
    reports_streams: bool,
    /// How often the credentials were renewed since the last response.
    renewals: usize,
    progress_requests: mpsc::Receiver<()>,
    progress_sender: mpsc::Sender<()>,
}

/// A handle with which another task can request progress notifications.
#[derive(Clone)]
pub struct Progress(mpsc::Sender<()>);

impl Progress {
    /// Requests a progress notification: a response without events, which follows all events up to its revision.
    pub async fn request(&self) {
        // Fails if the watch has ended.
        let _ = self.0.send(()).await;
    }
}

enum Received {
    Response(Result<Option<WatchResponse>, Error>),
    ProgressRequested,
}

impl Client {
    /// Returns a watch. The first call of [`Watcher::next`] opens its stream.
    #[must_use]
    pub fn watch(&self, create: WatchCreateRequest) -> Watcher {
        let (progress_sender, progress_requests) = mpsc::channel(REQUESTS_MAX);
        let client = self.clone().with_timeout(None);
        Watcher {
            client,
            create,
            stream: None,
            is_done: false,
            reports_streams: false,
            renewals: 0,
            progress_requests,
            progress_sender,
        }
    }
}

impl Watcher {
    /// Makes [`Watcher::next`] return a response with `created` before the other responses of each stream.
    pub(crate) fn reporting_streams(self) -> Watcher {
        Watcher { reports_streams: true, ..self }
    }

    /// Returns the revision up to which all events have been returned.
    pub(crate) fn received_revision(&self) -> i64 {
        self.create.start_revision - 1
    }

    /// Returns a handle for requesting progress notifications.
    #[must_use]
    pub fn progress(&self) -> Progress {
        Progress(self.progress_sender.clone())
    }

    /// Returns the next response: events, a progress notification, or the cancellation of the watch. After a
    /// cancellation, returns `None`.
    ///
    /// # Errors
    /// [`Error::WatchRefused`], or an error after which retrying does not help.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Error> {
        while !self.is_done {
            let received = self.receive().await?;
            match received {
                Received::ProgressRequested => {
                    self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await
                }
                Received::Response(Ok(Some(response)))
                    if response.canceled && self.renew_credentials(&response.cancel_reason).await? =>
                {
                    self.reopen_later().await;
                }
                Received::Response(Ok(Some(response))) => {
                    self.renewals = 0;
                    if let Some(response) = self.handle_response(response)? {
                        return Ok(Some(response));
                    }
                }
                Received::Response(Ok(None)) => self.reopen_later().await,
                Received::Response(Err(error)) if self.is_retryable(&error) => self.reopen_later().await,
                Received::Response(Err(error)) => {
                    if !self.renew_credentials(error.server_message()).await? {
                        return Err(error);
                    }
                    self.reopen_later().await;
                }
            }
        }
        Ok(None)
    }

    /// Renews the credentials if the server's `message` rejects them. Returns whether the watch can continue on a new
    /// stream.
    async fn renew_credentials(&mut self, message: &str) -> Result<bool, Error> {
        if self.renewals == RENEWALS_MAX {
            return Ok(false);
        }
        self.renewals += 1;
        match self.client.renew_credentials(message).await {
            // The next stream is rejected too, which causes another login.
            Err(error) if self.is_retryable(&error) => Ok(true),
            result => result,
        }
    }

    /// Returns whether the watch can continue on a new stream after this error.
    fn is_retryable(&self, error: &Error) -> bool {
        match error {
            Error::Server(status) => {
                matches!(status.code(), Code::Unavailable | Code::Internal | Code::Unknown | Code::Cancelled)
                    || (refusal_in(status).is_some() && self.client.endpoints().len() > 1)
            }
            Error::Deadline => true,
            _ => false,
        }
    }

    fn receive(&mut self) -> BoxFuture<'_, Result<Received, Error>> {
        Box::pin(async move {
            if self.stream.is_none() {
                match self.open().await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) => return Ok(Received::Response(Err(error))),
                }
            }
            let Some((_, incoming)) = self.stream.as_mut() else { return Ok(Received::Response(Ok(None))) };
            tokio::select! {
                message = incoming.next() => Ok(Received::Response(message)),
                Some(()) = self.progress_requests.recv() => Ok(Received::ProgressRequested),
            }
        })
    }

    async fn open(&self) -> Result<(mpsc::Sender<Bytes>, Incoming<WatchResponse>), Error> {
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(self.create.clone())) };
        let (requests, responses) = self.client.open_bidirectional(encode(&create), METHOD).await?;
        Ok((requests, Incoming::new(responses)))
    }

    async fn send(&mut self, request: RequestUnion) {
        if let Some((sender, _)) = &self.stream {
            // If the stream is closed, reading from it returns the error.
            let _ = sender.send(encode(&WatchRequest { request_union: Some(request) })).await;
        }
    }

    /// Updates the revision at which to resume. Returns the response unless it only confirms that the watch was
    /// created.
    fn handle_response(&mut self, response: WatchResponse) -> Result<Option<WatchResponse>, Error> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.canceled {
            self.is_done = true;
            if response.created {
                return Err(Error::WatchRefused(response.cancel_reason));
            }
            return Ok(Some(response));
        }

        if response.created {
            if self.create.start_revision == 0 {
                self.create.start_revision = revision + 1;
            }
            return Ok(self.reports_streams.then_some(response));
        }

        let last_event = response.events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        let received = last_event.unwrap_or(revision);
        self.create.start_revision = self.create.start_revision.max(received + 1);
        Ok(Some(response))
    }

    async fn reopen_later(&mut self) {
        self.stream = None;
        tokio::time::sleep(PAUSE_BEFORE_REOPENING).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::etcdserverpb::ResponseHeader;
    use proto::mvccpb::{Event, KeyValue};

    async fn watcher(start_revision: i64) -> Watcher {
        let client = Client::connect(crate::Options::new(["127.0.0.1:1"])).await.unwrap();
        client.watch(WatchCreateRequest { start_revision, ..WatchCreateRequest::default() })
    }

    fn response(revision: i64, events: &[i64]) -> WatchResponse {
        let event = |rev: &i64| Event {
            kv: Some(KeyValue { mod_revision: *rev, ..KeyValue::default() }),
            ..Event::default()
        };
        WatchResponse {
            header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
            events: events.iter().map(event).collect(),
            ..WatchResponse::default()
        }
    }

    #[tokio::test]
    async fn watch_resumes_after_the_last_event_and_not_after_the_revision_of_the_header() {
        let mut watcher = watcher(0).await;
        let created = WatchResponse { created: true, ..response(7, &[]) };
        assert_eq!(watcher.handle_response(created).unwrap(), None);
        assert_eq!(watcher.create.start_revision, 8, "the watch begins with the next revision");
        assert!(watcher.handle_response(response(30, &[9, 12])).unwrap().is_some());
        assert_eq!(watcher.create.start_revision, 13, "events up to 30 may follow");
        assert!(watcher.handle_response(response(30, &[])).unwrap().is_some());
        assert_eq!(watcher.create.start_revision, 31, "a progress notification follows all events");
    }

    #[tokio::test]
    async fn refused_watch_is_an_error_and_canceled_watch_has_a_last_response() {
        let mut refused = watcher(5).await;
        let response = WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: "no".into(),
            ..WatchResponse::default()
        };
        assert_eq!(refused.handle_response(response).unwrap_err().to_string(), "no");
        let mut canceled = watcher(5).await;
        let response = WatchResponse { canceled: true, compact_revision: 9, ..WatchResponse::default() };
        assert!(canceled.handle_response(response).unwrap().is_some());
        assert!(canceled.next().await.unwrap().is_none());
    }
}
