//! One call: its framed request, and the frames of its response as they arrive.

use crate::{
    Status,
    json::Writer,
    route::{Route, grpc_path},
};
use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;
use prost::Message;
use prost_reflect::{DynamicMessage, Kind, Value};
use std::{io, sync::Arc};

/// A flag for compression, and the length in four bytes.
const PREFIX: usize = 5;

/// A gRPC request to send, and the reader of its response.
#[derive(Debug)]
pub struct Call {
    /// `/package.Service/Method`.
    pub path: String,
    /// The whole body of the request: one message with its prefix.
    pub message: Bytes,
    /// Whether the server answers with a stream.
    pub is_stream: bool,
    route: Arc<Route>,
    message_max: usize,
    pending: BytesMut,
    is_answered: bool,
    failure: Option<Status>,
}

impl Call {
    pub(crate) fn new(
        route: Arc<Route>,
        request: &DynamicMessage,
        message_max: usize,
    ) -> Result<Self, Status> {
        let encoded = request.encode_to_vec();
        if encoded.len() > message_max {
            return Err(Status::too_large("the request message", message_max));
        }

        Ok(Self {
            path: grpc_path(&route.method),
            message: [&[0][..], &(encoded.len() as u32).to_be_bytes(), &encoded].concat().into(),
            is_stream: route.method.is_server_streaming(),
            route,
            message_max,
            pending: BytesMut::new(),
            is_answered: false,
            failure: None,
        })
    }

    /// Takes the next chunk of the response body, and returns the JSON of the messages that it completes: for a stream, a
    /// line for each. That of a unary call counts only once [`finish`](Self::finish) has succeeded.
    ///
    /// Lines that precede a failure in the same chunk are returned, and the failure comes from the next `push` or `finish`.
    pub fn push(&mut self, data: &[u8]) -> Result<Vec<u8>, Status> {
        let mut out = Vec::new();
        if self.failure.is_none() {
            self.pending.extend_from_slice(data);
            self.failure = self.drain(&mut out).err();
        }
        match &self.failure {
            Some(failure) if out.is_empty() || !self.is_stream => Err(failure.clone()),
            _ => Ok(out),
        }
    }

    /// How the call ended, by its trailers, or by the headers of a response that has nothing else.
    pub fn finish(&self, trailers: &HeaderMap) -> Result<(), Status> {
        self.failure.clone().map_or(Ok(()), Err)?;
        Status::check(trailers, self.route.method.parent_pool())?;
        if !self.pending.is_empty() {
            return Err(Status::internal("the response ends within a message"));
        }
        if !self.is_stream && !self.is_answered {
            return Err(Status::internal("the response has no message"));
        }
        Ok(())
    }

    fn drain(&mut self, out: &mut Vec<u8>) -> Result<(), Status> {
        while let Some(&[flag, length @ ..]) = self.pending.first_chunk::<PREFIX>() {
            let length = u32::from_be_bytes(length) as usize;
            match flag {
                0 => {}
                1 => {
                    return Err(Status::internal(
                        "the response is compressed, which was not offered",
                    ));
                }
                _ => return Err(Status::internal("the response is not gRPC")),
            }

            if self.is_answered && !self.is_stream {
                return Err(Status::internal("the response has more than one message"));
            }
            if length > self.message_max {
                return Err(Status::too_large("a response message", self.message_max));
            }
            if self.pending.len() - PREFIX < length {
                break;
            }
            self.pending.advance(PREFIX);

            let message = self.pending.split_to(length).freeze();
            let json = self.json(message).map_err(|error| {
                Status::internal(format!("the response cannot be shown as JSON: {error}"))
            })?;
            if self.is_stream {
                out.extend([br#"{"result":"#.as_slice(), &json, b"}\n"].into_iter().flatten());
            } else {
                *out = json;
            }
            self.is_answered = true;
        }
        Ok(())
    }

    fn json(&self, message: Bytes) -> io::Result<Vec<u8>> {
        let output = self.route.method.output();
        let mut value = Value::Message(DynamicMessage::decode(output.clone(), message)?);
        let mut kind = Kind::Message(output);
        for field in &self.route.shown {
            if let Value::Message(message) = &mut value {
                value = message
                    .take_field(field)
                    .unwrap_or_else(|| Value::default_value_for_field(field));
                kind = field.kind();
            }
        }

        let mut writer = Writer::new(self.message_max);
        writer.value(&value, &kind)?;
        Ok(writer.out)
    }
}
