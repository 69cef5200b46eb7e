//! Requests to the JSON gateway, which all releases have.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base64::Engine;
use serde_json::Value;

use crate::{WAIT_MAX, http};

/// gRPC codes of failures that an election or a busy machine can cause: Unknown, DeadlineExceeded and Unavailable.
const PASSING_CODES: [i64; 3] = [2, 4, 14];
/// Parts of the errors of a request that has taken effect before it was repeated.
const REPEATED: [&str; 5] =
    ["already exists", "user name is empty", "not found", "has been compacted", "is not enabled"];
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A client of one member.
#[derive(Clone)]
pub(super) struct Gateway {
    address: SocketAddr,
    token: Option<String>,
}

impl Gateway {
    pub fn new(address: SocketAddr) -> Gateway {
        Gateway { address, token: None }
    }

    /// Returns a client that is logged in.
    pub fn login(&self, name: &str, password: &str) -> Result<Gateway, String> {
        let response =
            self.call("auth/authenticate", &serde_json::json!({"name": name, "password": password}))?;
        Ok(Gateway { address: self.address, token: response["token"].as_str().map(str::to_owned) })
    }

    /// Sends a request that must take effect.
    pub fn call(&self, method: &str, request: &Value) -> Result<Value, String> {
        let (response, is_repeated) = self.settle(method, &request.to_string())?;
        match response["message"].as_str() {
            Some(error) if is_repeated && REPEATED.iter().any(|text| error.contains(text)) => Ok(Value::Null),
            Some(error) => Err(format!("{method}: {error}")),
            None => Ok(response),
        }
    }

    /// Sends a request that must fail with `expected`.
    pub fn call_refused(&self, method: &str, request: &str, expected: &str) -> Result<(), String> {
        let (response, _) = self.settle(method, request)?;
        if response["message"].as_str().is_some_and(|error| error.contains(expected)) {
            return Ok(());
        }
        Err(format!("{method}: expected {expected:?}, got {response}"))
    }

    /// Repeats a request until its outcome is certain. Also returns whether it was repeated.
    fn settle(&self, method: &str, request: &str) -> Result<(Value, bool), String> {
        let start = Instant::now();
        let mut is_repeated = false;
        loop {
            let problem = match self.send(method, request) {
                Ok(response) if !is_passing(&response) => return Ok((response, is_repeated)),
                Ok(response) => response.to_string(),
                Err(error) => error.to_string(),
            };
            if start.elapsed() > WAIT_MAX {
                return Err(format!("{method}: {problem}"));
            }
            is_repeated = true;
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn send(&self, method: &str, body: &str) -> std::io::Result<Value> {
        let mut request = http::Request::new("POST", &format!("/v3/{method}")).close();
        if let Some(token) = &self.token {
            request = request.headers(&[("Authorization", token)]);
        }
        let response = request.send_on(http::connect_to(self.address, WAIT_MAX)?, body.as_bytes())?;
        Ok(serde_json::from_slice(&response.body)?)
    }
}

fn is_passing(response: &Value) -> bool {
    let is_behind = response["message"].as_str().is_some_and(|error| error.contains("in sync with leader"));
    is_behind || response["code"].as_i64().is_some_and(|code| PASSING_CODES.contains(&code))
}

/// Returns a text as the gateway wants bytes.
pub(super) fn encode(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}
