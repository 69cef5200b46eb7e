//! Watch streams: turns written revisions into watch responses.

mod catch_up;
mod extra_progress;
mod hub;
mod huge_revision;
mod key_search;
mod lagging_set;
mod range_map;
mod records;
mod response;
mod round_robin_set;
mod shared_events;
mod stream;
mod watcher;
mod window;

pub use catch_up::CatchUp;
pub use hub::{HubStats, LONG_LIST_BYTES, TOO_LONG, WatchHub};
pub use response::{CancelReason, EventList, Kind, Refusal, RpcStatus, WatchOutput, encode, merge, split};
pub use stream::OutboxMax;
pub use watcher::{StreamId, WatchId, WatchSpec};
