//! Joins the frames of one channel into requests. A message is a method, a header, and as many body frames as it needs.

use bytes::Bytes;
use kubemq_proto::amqp::{Envelope, Properties};

use crate::channel::Request;
use crate::exception::{Code, Exception};
use crate::protocol::{BasicPublish, Frame, Method};
use crate::publishing::Publication;

/// The message that a channel is receiving.
#[derive(Default)]
pub(super) enum Assembly {
    #[default]
    Idle,
    AwaitsHeader(BasicPublish),
    AwaitsBody(Partial),
    /// This many bytes of a rejected message are yet to come.
    Discards(u64),
}

pub(super) struct Partial {
    method: BasicPublish,
    message: Box<Publication>,
    size: usize,
    /// It grows as bytes arrive, whatever size the header states.
    body: Vec<u8>,
}

impl Assembly {
    /// Adds a frame, and returns the request that it completes.
    pub(super) fn add(&mut self, frame: Frame, max_body_bytes: usize) -> Result<Option<Request>, Exception> {
        match (std::mem::take(self), frame) {
            (Self::Idle, Frame::Method(Method::BasicPublish(method))) => *self = Self::AwaitsHeader(method),
            (Self::Idle, Frame::Method(method)) => return Ok(Some(Request::Method(method))),
            (Self::AwaitsHeader(method), Frame::Header { body_size, properties }) => {
                let Some(size) = usize::try_from(body_size).ok().filter(|size| *size <= max_body_bytes) else {
                    *self = Self::Discards(body_size);
                    return Ok(Some(Request::Invalid(too_large(body_size, max_body_bytes))));
                };
                return self.add_body(Partial::new(method, properties, size), Bytes::new());
            }
            (Self::AwaitsBody(partial), Frame::Body(bytes)) => return self.add_body(partial, bytes),
            (Self::Discards(remaining), Frame::Body(bytes)) => {
                let remaining = remaining.saturating_sub(bytes.len() as u64);
                *self = if remaining > 0 { Self::Discards(remaining) } else { Self::Idle };
            }
            // A client may stop sending a message once it has seen the rejection.
            (Self::Discards(_), Frame::Method(method)) => return Ok(Some(Request::Method(method))),
            (expected, frame) => return Err(expected.unexpected(&frame)),
        }
        Ok(None)
    }

    fn add_body(&mut self, mut partial: Partial, bytes: Bytes) -> Result<Option<Request>, Exception> {
        if partial.body.is_empty() && bytes.len() == partial.size {
            return Ok(Some(partial.finish(bytes)));
        }
        if partial.body.len() + bytes.len() > partial.size {
            return Err(Code::FrameError.because("the body is larger than its header states"));
        }

        partial.body.extend_from_slice(&bytes);
        if partial.body.len() == partial.size {
            let body = std::mem::take(&mut partial.body);
            return Ok(Some(partial.finish(body.into())));
        }
        *self = Self::AwaitsBody(partial);
        Ok(None)
    }

    /// Returns whether it keeps the frames that it gets.
    pub(super) fn keeps_frames(&self) -> bool {
        matches!(self, Self::AwaitsHeader(_) | Self::AwaitsBody(_))
    }

    fn unexpected(&self, frame: &Frame) -> Exception {
        let (reason, method) = match (self, frame) {
            (Self::Idle, _) => ("expected method frame, got non method frame instead", (0, 0)),
            (Self::AwaitsHeader(_), _) => {
                ("expected content header for class 60, got non content header frame instead", BasicPublish::ID)
            }
            _ => ("expected content body, got non content body frame instead", BasicPublish::ID),
        };

        Code::UnexpectedFrame.because(reason).in_method(method)
    }
}

impl Partial {
    fn new(mut method: BasicPublish, properties: Properties, size: usize) -> Self {
        let exchange = std::mem::take(&mut method.exchange);
        let routing_key = std::mem::take(&mut method.routing_key);
        let envelope = Envelope { exchange, routing_key, properties };

        Self { method, message: Box::new(Publication { envelope, body: Bytes::new() }), size, body: Vec::new() }
    }

    fn finish(mut self, body: Bytes) -> Request {
        self.message.body = body;

        Request::Publish(self.method, self.message)
    }
}

fn too_large(size: u64, max: usize) -> Exception {
    let reason = format!("message size {size} is larger than configured max size {max}; raise amqp.maxMessageBytes");

    Code::PreconditionFailed.because(reason).in_method(BasicPublish::ID)
}
