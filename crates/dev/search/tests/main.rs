//! The scenarios of the search, and the injected bugs that it must find.

mod scenarios;
#[cfg(feature = "mutations")]
mod search_mutations;
