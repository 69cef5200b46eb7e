//! Text formats of etcd: quoted strings, numbers and durations as in Go's standard library, sizes as in `go-humanize`,
//! URLs of members, and releases. They occur in flags, logs and command output, and users' scripts depend on them.

mod local_time;
mod number;
mod op_error;
mod quote;
mod release;
mod text;
mod url;
pub mod yaml;

pub use local_time::{local_rfc3339, local_timestamp};
pub use number::{NumberError, parse_bool, parse_duration, parse_int, parse_long_duration, parse_uint};
pub use op_error::OpError;
pub use quote::{is_print, push_quoted, quote};
pub use release::{Release, TxnChecks};
pub use text::{
    duration, escape_json, float, hex, io_error, parse_timestamp, quoted_len, size, timestamp, unquote,
};
pub use url::{Scheme, Url};
