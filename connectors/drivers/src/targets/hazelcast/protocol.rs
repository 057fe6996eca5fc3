//! The messages of Hazelcast's Open Binary Client Protocol 2, and its serialization of keys and values.

use std::io::{Error, ErrorKind, Result};

use bytes::{BufMut as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::targets::MAX_RESPONSE_BYTES;

/// The first bytes on a connection.
pub(super) const PREAMBLE: &[u8] = b"CP2";

/// The size of a frame's length and flags.
const FRAME_HEADER_BYTES: usize = 6;
/// What a frame is assumed to cost in memory besides its content, so that empty ones count against the limit.
const FRAME_OVERHEAD_BYTES: usize = 48;
const UNFRAGMENTED: u16 = 0b11 << 14;
const IS_FINAL: u16 = 1 << 13;
const BEGINS_STRUCTURE: u16 = 1 << 12;
const ENDS_STRUCTURE: u16 = 1 << 11;
const IS_NULL: u16 = 1 << 10;

const AUTHENTICATE: i32 = 0x00_01_00;
const PING: i32 = 0x00_0b_00;
const MAP_GET: i32 = 0x01_02_00;
const MAP_DELETE: i32 = 0x01_09_00;
const MAP_SET: i32 = 0x01_0f_00;
const LIST_GET_ALL: i32 = 0x05_0a_00;
/// The type of a response that reports an exception.
const ERROR: i32 = 0;

/// The ids of the serializers for `byte[]`, `String` and `HazelcastJsonValue`. All three write a length and bytes.
pub(super) const BYTES: i32 = -12;
pub(super) const STRING: i32 = -11;
pub(super) const JSON: i32 = -130;

/// Serializes a key or value.
pub(super) fn serialize(serializer: i32, content: &[u8]) -> Bytes {
    let mut data = Vec::with_capacity(12 + content.len());
    // Without a partition hash, the key's own hash counts.
    data.put_i32(0);
    data.put_i32(serializer);
    data.put_u32(content.len() as u32);
    data.put_slice(content);
    data.into()
}

/// A deserialized value.
#[derive(Debug, PartialEq)]
pub(super) enum Value {
    Bytes(Bytes),
    Text(Bytes),
    /// A JSON document, a number or a boolean.
    Json(Bytes),
    /// A Java object, with the id of its serializer.
    Other(i32),
}

pub(super) fn deserialize(data: &Bytes) -> Result<Value> {
    let serializer = i32::from_be_bytes(at(data, 4)?);
    let content = || at::<4>(data, 8).map(|_| data.slice(12..));
    let json = |value: serde_json::Value| Value::Json(value.to_string().into());
    Ok(match serializer {
        BYTES => Value::Bytes(content()?),
        STRING => Value::Text(content()?),
        JSON => Value::Json(content()?),
        -3 => json(i8::from_be_bytes(at(data, 8)?).into()),
        -4 => json((at(data, 8)? != [0]).into()),
        -6 => json(i16::from_be_bytes(at(data, 8)?).into()),
        -7 => json(i32::from_be_bytes(at(data, 8)?).into()),
        -8 => json(i64::from_be_bytes(at(data, 8)?).into()),
        -9 => json(f32::from_be_bytes(at(data, 8)?).into()),
        -10 => json(f64::from_be_bytes(at(data, 8)?).into()),
        other => Value::Other(other),
    })
}

fn at<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N]> {
    bytes.get(offset..).and_then(<[u8]>::first_chunk).copied().ok_or_else(invalid)
}

pub(super) fn invalid() -> Error {
    Error::new(ErrorKind::InvalidData, "the response is not in the protocol of Hazelcast 4 or later")
}

/// The hash that assigns a serialized key to a partition: MurmurHash3 with Hazelcast's seed.
fn partition_hash(key: &[u8]) -> i32 {
    let scramble = |block: u32| block.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
    let content = &key[8..];
    let mut hash = 0x0100_0193_u32;
    for block in content.chunks(4) {
        hash ^= scramble(block.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte)));
        if block.len() == 4 {
            hash = hash.rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64);
        }
    }
    hash ^= content.len() as u32;
    hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    (hash ^ hash >> 16).cast_signed()
}

/// A request.
pub(super) struct Command {
    kind: i32,
    /// The hash of its key; `None` if it is not for a partition.
    hash: Option<i32>,
    /// The parameters of a fixed size.
    fixed: Vec<u8>,
    frames: Vec<(u16, Bytes)>,
}

/// The thread on whose behalf a key is accessed, which matters only for locks.
const THREAD: [u8; 8] = [0; 8];

fn text_frame(text: Option<&str>) -> (u16, Bytes) {
    text.map_or((IS_NULL, Bytes::new()), |text| (0, Bytes::copy_from_slice(text.as_bytes())))
}

impl Command {
    pub(super) fn authenticate(cluster: &str, login: [Option<&str>; 2], id: [u8; 16], name: &str) -> Self {
        // The id is not null, and the version of the serialization is 1.
        let fixed = [&[0][..], &id, &[1]].concat();
        let [user, password] = login;
        let texts = [Some(cluster), user, password, Some("RST"), Some("5.0"), Some(name)].map(text_frame);
        let no_labels = [(BEGINS_STRUCTURE, Bytes::new()), (ENDS_STRUCTURE, Bytes::new())];
        Self { kind: AUTHENTICATE, hash: None, fixed, frames: texts.into_iter().chain(no_labels).collect() }
    }

    pub(super) fn ping() -> Self {
        Self { kind: PING, hash: None, fixed: Vec::new(), frames: Vec::new() }
    }

    fn on_key(kind: i32, map: &str, key: &str) -> Self {
        let key = serialize(STRING, key.as_bytes());
        Self {
            kind,
            hash: Some(partition_hash(&key)),
            fixed: THREAD.to_vec(),
            frames: vec![text_frame(Some(map)), (0, key)],
        }
    }

    pub(super) fn get(map: &str, key: &str) -> Self {
        Self::on_key(MAP_GET, map, key)
    }

    pub(super) fn delete(map: &str, key: &str) -> Self {
        Self::on_key(MAP_DELETE, map, key)
    }

    /// With a TTL of 0, the map's own applies.
    pub(super) fn set(map: &str, key: &str, value: Bytes, ttl_seconds: i64) -> Self {
        let mut command = Self::on_key(MAP_SET, map, key);
        command.fixed.put_i64_le(if ttl_seconds == 0 { -1 } else { ttl_seconds * 1000 });
        command.frames.push((0, value));
        command
    }

    pub(super) fn list_items(list: &str) -> Self {
        // The name `a@b` puts a list in the partition of `b`.
        let key = serialize(STRING, list.split_once('@').map_or(list, |(_, key)| key).as_bytes());
        Self {
            kind: LIST_GET_ALL,
            hash: Some(partition_hash(&key)),
            fixed: Vec::new(),
            frames: vec![text_frame(Some(list))],
        }
    }

    pub(super) fn encode(&self, id: usize, partitions: i32, output: &mut Vec<u8>) {
        let mut first = Vec::with_capacity(16 + self.fixed.len());
        first.put_i32_le(self.kind);
        first.put_u64_le(id as u64);
        first.put_i32_le(self.hash.map_or(-1, |hash| hash.checked_abs().unwrap_or(0) % partitions));
        first.put_slice(&self.fixed);
        for (index, (flags, content)) in [(UNFRAGMENTED, first.into())].iter().chain(&self.frames).enumerate() {
            output.put_u32_le((FRAME_HEADER_BYTES + content.len()) as u32);
            output.put_u16_le(if index == self.frames.len() { flags | IS_FINAL } else { *flags });
            output.put_slice(content);
        }
    }
}

/// A response.
pub(super) struct Reply {
    kind: i32,
    pub(super) id: u64,
    first: Bytes,
    /// The frames that have content or are null. No response that is read here needs its structure.
    frames: Vec<Option<Bytes>>,
}

impl Reply {
    pub(super) async fn read(input: &mut (impl AsyncRead + Unpin)) -> Result<Self> {
        let mut frames = Vec::new();
        let mut total = 0;
        loop {
            let length = (input.read_u32_le().await? as usize).checked_sub(FRAME_HEADER_BYTES).ok_or_else(invalid)?;
            let flags = input.read_u16_le().await?;
            if frames.is_empty() && flags & UNFRAGMENTED != UNFRAGMENTED {
                return Err(invalid());
            }
            total += length + FRAME_OVERHEAD_BYTES;
            if total > MAX_RESPONSE_BYTES {
                return Err(Error::new(ErrorKind::FileTooLarge, "the response is larger than 100 MiB"));
            }
            // The buffer grows as the bytes arrive, rather than trusting the declared length.
            let mut content = Vec::new();
            if (&mut *input).take(length as u64).read_to_end(&mut content).await? < length {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            if flags & (BEGINS_STRUCTURE | ENDS_STRUCTURE) == 0 {
                frames.push((flags & IS_NULL == 0).then(|| Bytes::from(content)));
            }
            if flags & IS_FINAL != 0 {
                break;
            }
        }
        let mut frames = frames.into_iter();
        let first = frames.next().flatten().ok_or_else(invalid)?;
        let kind = i32::from_le_bytes(at(&first, 0)?);
        let id = u64::from_le_bytes(at(&first, 4)?);
        Ok(Self { kind, id, first, frames: frames.collect() })
    }

    /// Checks that this responds to a command, and returns the code and text of the exception if it reports one.
    pub(super) fn exception(&self, command: &Command) -> Result<Option<(i32, String)>> {
        match (self.kind, &self.frames[..]) {
            (kind, _) if kind == command.kind + 1 => Ok(None),
            (ERROR, [Some(code), Some(class), message, ..]) => {
                let [class, message] =
                    [class, &message.clone().unwrap_or_default()].map(|it| String::from_utf8_lossy(it).into_owned());
                Ok(Some((i32::from_le_bytes(at(code, 0)?), format!("{class}: {message}"))))
            }
            _ => Err(invalid()),
        }
    }

    /// Returns the status of a login and the cluster's number of partitions.
    pub(super) fn login(&self) -> Result<(u8, i32)> {
        Ok((u8::from_le_bytes(at(&self.first, 13)?), i32::from_le_bytes(at(&self.first, 32)?)))
    }

    /// Returns the value of a key, or the items of a list.
    pub(super) fn values(&self) -> Result<Vec<Value>> {
        self.frames.iter().flatten().map(deserialize).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn garbled_responses_are_errors() {
        for garbled in [
            &b"HTTP/1.1 400 Bad Request\r\n"[..],
            b"\x01\0\0\0\0\xe0",
            b"\xff\xff\xff\xff\0\xe0",
            b"\x06\0\0\0\0\xe0",
            b"",
        ] {
            assert!(Reply::read(&mut &*garbled).await.is_err(), "{garbled:?}");
        }
        assert!(deserialize(&serialize(BYTES, b"").slice(..10)).is_err());
    }
}
