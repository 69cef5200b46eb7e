//! The surface of the API.

mod parse;
mod surface;
