//! The surface of the API, and the exported stubs.

mod frozen_stubs;
mod parse;
mod surface;
