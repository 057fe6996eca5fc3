//! The packets of Couchbase's key-value service, which extends Memcached's binary protocol.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes};
use kubemq_connectors::Failure;
use tokio::io::{AsyncRead, AsyncReadExt as _};

pub(super) mod opcode {
    pub(in super::super) const GET: u8 = 0x00;
    pub(in super::super) const SET: u8 = 0x01;
    pub(in super::super) const DELETE: u8 = 0x04;
    pub(in super::super) const HELLO: u8 = 0x1f;
    pub(in super::super) const SASL_AUTH: u8 = 0x21;
    pub(in super::super) const SASL_STEP: u8 = 0x22;
    pub(in super::super) const SELECT_BUCKET: u8 = 0x89;
    pub(in super::super) const OBSERVE_SEQNO: u8 = 0x91;
    pub(in super::super) const GET_CLUSTER_CONFIG: u8 = 0xb5;
    pub(in super::super) const GET_COLLECTION_ID: u8 = 0xbb;
}

pub(super) const SUCCESS: u16 = 0x00;
pub(super) const NOT_FOUND: u16 = 0x01;
const EXISTS: u16 = 0x02;
const LOCKED: u16 = 0x09;
pub(super) const NOT_MY_VBUCKET: u16 = 0x07;
pub(super) const AUTH_CONTINUE: u16 = 0x21;

const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;
const HEADER_BYTES: usize = 24;
/// The server's limit for a document.
pub(super) const MAX_VALUE_BYTES: usize = 20 << 20;
const MAX_BODY_BYTES: usize = MAX_VALUE_BYTES + (2 << 20);

/// A request. Its key and value are within the server's limits.
#[derive(Clone, Copy, Default)]
pub(super) struct Command<'a> {
    pub(super) opcode: u8,
    pub(super) vbucket: u16,
    pub(super) cas: u64,
    pub(super) extras: &'a [u8],
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
}

impl Command<'_> {
    pub(super) fn encode(&self, opaque: u32) -> Vec<u8> {
        let length = self.extras.len() + self.key.len() + self.value.len();
        let mut packet = Vec::with_capacity(HEADER_BYTES + length);
        packet.put_slice(&[REQUEST, self.opcode]);
        packet.put_u16(self.key.len() as u16);
        // The server detects the data type by itself.
        packet.put_slice(&[self.extras.len() as u8, 0]);
        packet.put_u16(self.vbucket);
        packet.put_u32(length as u32);
        packet.put_u32(opaque);
        packet.put_u64(self.cas);
        for part in [self.extras, self.key, self.value] {
            packet.put_slice(part);
        }
        packet
    }
}

pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) cas: u64,
    pub(super) extras: Bytes,
    pub(super) value: Bytes,
}

impl Reply {
    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin), opaque: u32) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let mut fields = &header[2..];
        let key_length = usize::from(fields.get_u16());
        let extras_length = usize::from(fields.get_u8());
        fields.advance(1);
        let status = fields.get_u16();
        let length = fields.get_u32() as usize;
        let is_expected = header[0] == RESPONSE && fields.get_u32() == opaque;
        if !is_expected || !(extras_length + key_length..=MAX_BODY_BYTES).contains(&length) {
            return Err(io::Error::other("the response is not a packet of the key-value service"));
        }
        let mut body = Vec::new();
        if stream.take(length as u64).read_to_end(&mut body).await? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let body = Bytes::from(body);
        let value = body.slice(extras_length + key_length..);
        Ok(Self { status, cas: fields.get_u64(), extras: body.slice(..extras_length), value })
    }

    pub(super) fn is_setup_error(&self) -> bool {
        self.status != SUCCESS && failure(self.status).is_setup()
    }

    /// Like [`check`](Self::check), for a command for whose failure no message is at fault.
    pub(super) fn check_handshake(self) -> Result<Self, Failure> {
        self.check().map_err(|failure| if failure.is_setup() { failure } else { Failure::unavailable(failure) })
    }

    /// Checks the reply to a write. Without a CAS value, only a lock can cause a mismatch.
    pub(super) fn check_write(self, cas: u64) -> Result<Self, Failure> {
        if self.status == EXISTS && cas == 0 { Err(failure(LOCKED)) } else { self.check() }
    }

    /// Returns the reply if it is a success.
    pub(super) fn check(self) -> Result<Self, Failure> {
        if self.status == SUCCESS { Ok(self) } else { Err(failure(self.status)) }
    }
}

/// Classifies a status.
fn failure(status: u16) -> Failure {
    let text = |meaning: &str| format!("{meaning} (Couchbase status {status:#04x})");
    match status {
        NOT_FOUND => Failure::retryable("document not found"),
        EXISTS => Failure::retryable(text("cas mismatch, or the document is locked")),
        LOCKED | 0xa2 | 0xa4 => Failure::unavailable(text("the document is locked by another writer")),
        0x03 => Failure::permanent(text("the document is too large")),
        0x1f | 0x20 => Failure::setup(text("the login failed")).with_advice("check `username` and `password`"),
        0x08 | 0x24 => Failure::setup(text("access is denied, or the bucket does not exist"))
            .with_advice("check `bucket`, and give the user the roles Data Reader and Data Writer"),
        0x88 | 0x8c => Failure::setup(text("the scope or collection does not exist"))
            .with_advice("create it, or correct `scope` and `collection`"),
        NOT_MY_VBUCKET => Failure::unavailable(text("the document is moving to another node")),
        0x34..=0x38 | 0x82 => Failure::unavailable(text("the bucket, the scope or the disk is full")),
        0x50 => Failure::unavailable(text("the bucket is paused")),
        0x25 | 0x30..=0x33 | 0x85 | 0x86 => Failure::unavailable(text("the node is starting, busy or throttling")),
        _ => Failure::ambiguous(text("the request failed")),
    }
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::Fault::{Availability, Message, Setup, Unknown};

    use super::*;

    #[test]
    fn errors_are_classified() {
        let fault = |status| failure(status).fault();
        assert_eq!([0x01, 0x02, 0x03].map(fault), [Message; 3]);
        assert_eq!([0x09, 0xa2, 0xa4].map(fault), [Availability; 3]);
        assert_eq!([0x08, 0x20, 0x24, 0x88].map(fault), [Setup; 4]);
        assert_eq!([0x07, 0x30, 0x35, 0x38, 0x50, 0x82, 0x86].map(fault), [Availability; 7]);
        assert_eq!([0x04, 0x84, 0x7fff].map(fault), [Unknown; 3]);
    }

    #[tokio::test]
    async fn a_malformed_response_is_an_error() {
        let mut valid = Command { extras: b"e", key: b"k", value: b"v", ..Command::default() }.encode(7);
        valid[0] = RESPONSE;
        assert_eq!(Reply::read(&mut &valid[..], 7).await.unwrap().value, "v");
        // The magic byte, the lengths of the key and of the body, and the opaque value.
        for index in [0, 3, 8, 11, 15] {
            let mut packet = valid.clone();
            packet[index] = 0x7f;
            assert!(Reply::read(&mut &packet[..], 7).await.is_err(), "{index}");
        }
    }
}
