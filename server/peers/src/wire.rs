//! The wire format of a peer connection: one handshake message from each side, then messages in one or both directions.
//!
//! A handshake message is length-prefixed JSON, so that later versions can add fields. A message is a length, a tag and
//! a [`PeerFrame`], whose bodies are written and read without extra copies.

use std::io;

use bytes::BytesMut;
use kubemq_node::membership::{ClusterId, JoinRequest};
use kubemq_raft::PeerError;
use kubemq_raft::network::PeerFrame;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The max size of a handshake message.
pub const MAX_HANDSHAKE_BYTES: usize = 16 * 1024;
/// The max size of the response to a control request, which may list all bindings of a node.
const MAX_CONTROL_RESPONSE_BYTES: usize = 16 << 20;
/// The max size of a message: an entry with the largest possible body, plus overhead.
pub const MAX_MESSAGE_BYTES: usize = 512 << 20;
/// The initial read buffer size. The buffer grows as data arrives, rather than trusting the declared length.
const INITIAL_BUFFER_BYTES: usize = 1 << 20;

/// The tag of a message that carries a frame.
pub(super) const TAG_FRAME: u8 = 0;
/// The tag of a final error message. The frame's head contains the reason.
pub(super) const TAG_ERROR: u8 = 1;

/// Returns the frame of an error message. Its receiver reports every such message as a rejection.
pub(super) fn error_frame(error: PeerError) -> PeerFrame {
    let reason = match error {
        PeerError::Rejected(reason) => reason,
        other => other.to_string(),
    };
    PeerFrame { head: reason.into(), bodies: Vec::new() }
}

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Purpose {
    /// A probe or a request to join. Nothing follows the handshake.
    #[serde(rename = "greet")]
    Probe,
    /// A control request. Its response follows the handshake.
    Change,
    /// Sequential calls, each followed by its response.
    Calls,
    /// Log replication: entries, and acknowledgments of how far they are fsynced.
    Append,
    /// A snapshot transfer, and requests for its missing parts.
    Snapshot,
    /// Requests on behalf of one node's clients to the other node.
    Link,
}

/// The handshake request, sent by the connecting node. The response is a `Report`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeRequest {
    /// The highest version that the sender supports.
    pub(super) version: u32,
    /// The name of the sender's cluster.
    pub(super) cluster: String,
    /// The id of the sender's cluster, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cluster_id: Option<ClusterId>,
    /// The sender's configured address.
    pub(super) address: String,
    /// The node id that the sender expects to reach, or 0 for any.
    pub(super) expects: u64,
    /// The node that asks to join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) newcomer: Option<JoinRequest>,
    /// The control request, which [`Members`](super::Members) or a [`RequestHandler`](super::RequestHandler) decodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<serde_json::Value>,
    /// What the connection is for.
    pub(super) purpose: Purpose,
}

/// The response to a control request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ChangeResponse {
    /// The returned value.
    #[serde(default)]
    pub(super) value: serde_json::Value,
    /// The error message. Empty on success.
    #[serde(default)]
    pub(super) refused: String,
}

/// Writes and flushes a handshake message.
pub(super) async fn write_handshake<W: AsyncWrite + Unpin>(to: &mut W, message: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_vec(message)?;
    to.write_u32_le(length(text.len())?).await?;
    to.write_all(&text).await?;
    to.flush().await
}

/// Reads a handshake message.
pub async fn read_handshake<R: AsyncRead + Unpin, G: DeserializeOwned>(from: &mut R) -> io::Result<G> {
    read_json(from, MAX_HANDSHAKE_BYTES).await
}

/// Reads the response to a control request.
pub(super) async fn read_control_response<R: AsyncRead + Unpin>(from: &mut R) -> io::Result<ChangeResponse> {
    read_json(from, MAX_CONTROL_RESPONSE_BYTES).await
}

async fn read_json<R: AsyncRead + Unpin, G: DeserializeOwned>(from: &mut R, max_bytes: usize) -> io::Result<G> {
    let length = from.read_u32_le().await?;
    if length as usize > max_bytes {
        return Err(malformed("the other side uses a different protocol"));
    }
    let mut text = Vec::new();
    if from.take(length.into()).read_to_end(&mut text).await? < length as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&text)?)
}

/// Writes a message. It is sent with the next flush, or when the writer's buffer is full.
pub(super) async fn write<W: AsyncWrite + Unpin>(to: &mut W, tag: u8, frame: &PeerFrame) -> io::Result<()> {
    let pieces = || std::iter::once(&frame.head).chain(&frame.bodies);
    let total = frame.bytes() + 4 * pieces().count();
    to.write_u32_le(length(total)?).await?;
    to.write_u8(tag).await?;
    for piece in pieces() {
        to.write_u32_le(length(piece.len())?).await?;
        to.write_all(piece).await?;
    }
    Ok(())
}

/// Reads the next message and its tag, or returns `None` at the end of the stream.
pub async fn read<R: AsyncRead + Unpin>(from: &mut R) -> io::Result<Option<(u8, PeerFrame)>> {
    let length = match from.read_u32_le().await {
        Ok(length) => length as usize,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    if length > MAX_MESSAGE_BYTES {
        return Err(malformed("the message exceeds the maximum size"));
    }
    let tag = from.read_u8().await?;
    let mut bytes = BytesMut::new();
    while bytes.len() < length {
        let remaining = length - bytes.len();
        bytes.reserve(remaining.min(INITIAL_BUFFER_BYTES.max(bytes.len())));
        if (&mut *from).take(remaining as u64).read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let frame =
        PeerFrame::from_bytes(bytes.freeze()).map_err(|_| malformed("the message's parts do not match its length"))?;
    Ok(Some((tag, frame)))
}

fn length(bytes: usize) -> io::Result<u32> {
    u32::try_from(bytes).map_err(|_| malformed("the message is too large"))
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test]
    async fn messages_round_trip() {
        let frame =
            PeerFrame { head: Bytes::from_static(b"head"), bodies: vec![Bytes::new(), vec![7; 3 << 20].into()] };
        let (mut here, mut there) = tokio::io::duplex(64 * 1024);
        let hello = HandshakeRequest {
            version: 1,
            cluster: "kubemq".into(),
            cluster_id: Some("00000000000000ab".to_owned().try_into().unwrap()),
            address: "a:5228".into(),
            expects: 1 << 60,
            newcomer: None,
            change: None,
            purpose: Purpose::Append,
        };
        let writing = async {
            write_handshake(&mut here, &hello).await.unwrap();
            write(&mut here, TAG_FRAME, &frame).await.unwrap();
            drop(here);
        };
        let reading = async {
            assert_eq!(read_handshake::<_, HandshakeRequest>(&mut there).await.unwrap(), hello);
            assert_eq!(read(&mut there).await.unwrap().unwrap(), (TAG_FRAME, frame.clone()));
            assert!(read(&mut there).await.unwrap().is_none());
        };
        tokio::join!(writing, reading);
    }

    #[tokio::test]
    async fn an_oversized_message_is_rejected_by_its_length() {
        for (excess, expected) in [(0, io::ErrorKind::UnexpectedEof), (1, io::ErrorKind::InvalidData)] {
            let message = length(MAX_MESSAGE_BYTES + excess).unwrap().to_le_bytes();
            assert_eq!(read(&mut &message[..]).await.unwrap_err().kind(), expected);

            let handshake = length(MAX_HANDSHAKE_BYTES + excess).unwrap().to_le_bytes();
            assert_eq!(read_handshake::<_, HandshakeRequest>(&mut &handshake[..]).await.unwrap_err().kind(), expected);
        }
    }

    #[tokio::test]
    async fn malformed_input_is_rejected() {
        let longest = [0xff; 64];
        assert!(read(&mut &longest[..]).await.is_err());
        assert!(read_handshake::<_, HandshakeRequest>(&mut &b"GET / HTTP/1.1\r\n"[..]).await.is_err());
        let truncated = [8, 0, 0, 0, TAG_FRAME, 4, 0, 0, 0, 1];
        assert!(read(&mut &truncated[..]).await.is_err());
    }
}
