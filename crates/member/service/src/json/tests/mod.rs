//! Requests and responses of the JSON gateway.

mod requests;
mod responses;
