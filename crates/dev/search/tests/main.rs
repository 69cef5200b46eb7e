//! The scenarios of the search, and the injected bugs that it must find. Also the checks that need other large tools:
//! Raft beside raft-rs, and the synchronisation of threads in `loom`.

mod differential;
mod scenarios;
#[cfg(feature = "mutations")]
mod search_mutations;
mod threads;
