//! Makes gRPC calls through the JSON gateway. `prost-reflect` converts the messages, independently of the server's code.
use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use proto::methods::{DESCRIPTORS, Info, Kind};
use serde_json::Value;

use super::grpc::CallStatus;
use super::http::{Endpoint, Exchange};

/// A call of a method that has a route.
pub struct Call {
    method: &'static Info,
    exchange: Exchange,
}

impl Call {
    pub async fn send(port: u16, method: &'static Info, token: Option<&str>, message: &[u8]) -> Call {
        let request = DynamicMessage::decode(descriptor(method.request), message).expect("a valid request");
        let body = serde_json::to_vec(&request).expect("JSON");
        let header = token.map(|token| ("Authorization", token));
        let exchange = Endpoint::plain(port).send("POST", method.routes[0], header.as_slice(), &body).await;
        Call { method, exchange }
    }

    /// Returns the next response in protobuf, or the result of the call.
    pub async fn receive(&mut self) -> Result<Bytes, CallStatus> {
        let line = self.exchange.line().await.ok_or(CallStatus { code: 0, text: String::new() })?;
        let object: Value = serde_json::from_slice(&line).expect("JSON");
        let is_ok = self.exchange.head().await.status == 200;
        if let Some(error) = object.get("error").or((!is_ok).then_some(&object)) {
            let code = error["code"].as_u64().and_then(|code| code.try_into().ok()).expect("a code");
            return Err(CallStatus { code, text: error["message"].as_str().expect("a text").to_owned() });
        }
        let message = if self.method.kind == Kind::Unary { &object } else { &object["result"] };
        let response = DynamicMessage::deserialize(descriptor(self.method.response), message);
        Ok(response.expect("a valid response").encode_to_vec().into())
    }
}

/// Returns the protobuf form of a request.
pub fn request_from_json(method: &Info, request: &Value) -> Vec<u8> {
    DynamicMessage::deserialize(descriptor(method.request), request).expect("a valid request").encode_to_vec()
}

fn descriptor(name: &str) -> MessageDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("valid descriptors"));
    POOL.get_message_by_name(name).expect("a message of the API")
}
