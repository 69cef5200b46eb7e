//! A watch as a stream of single events.
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use proto::mvccpb::Event;
use tonic::Status;

use crate::{Error, Watcher};

/// The events of a watch, in order and without gaps or duplicates. The stream only ends after an error, for example
/// because its next revision was compacted. Dropping it cancels the watch.
pub type Events = BoxStream<'static, Result<Event, Error>>;

impl Watcher {
    /// Returns the events of this watch as a stream.
    pub fn into_events(self) -> Events {
        let responses = stream::try_unfold(self, |mut watcher| async {
            match watcher.next().await? {
                Some(response) if response.compact_revision > 0 => {
                    Err(Status::out_of_range("etcdserver: mvcc: required revision has been compacted").into())
                }
                Some(response) if response.canceled => Err(Error::WatchRefused(response.cancel_reason)),
                response => Ok(response.map(|response| (stream::iter(response.events).map(Ok), watcher))),
            }
        });
        responses.try_flatten().boxed()
    }
}
