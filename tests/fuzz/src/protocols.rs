//! Samples and invariants for the network protocols whose decoders are our own.
#![expect(clippy::expect_used, reason = "a broken invariant is reported by panicking")]

use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_drivers::fuzzing::{read_memcached_reply, reencode_stomp_frame};
use kubemq_port_kubemq::testing::{ClientFrame, Scanner};
use kubemq_raft::network::PeerFrame;
use kubemq_runtime::Random;
use kubemq_server::cluster::fuzzing::decode_connection;
use kubemq_storage::Parts;
use tokio::io::BufReader;

use crate::targets::Verdict;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

fn below(random: &Random, bound: usize) -> usize {
    usize::try_from(random.below(bound as u64)).expect("the number fits in a usize")
}

fn pick<T: Copy>(random: &Random, choices: &[T]) -> T {
    choices[below(random, choices.len())]
}

fn random_bytes(random: &Random, max: usize) -> Vec<u8> {
    let mut bytes = vec![0; below(random, max + 1)];
    random.fill(&mut bytes);
    bytes
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("samples are small")
}

/// Runs a decoder whose whole input is in memory.
fn complete<T>(decoding: impl Future<Output = T>) -> T {
    decoding.now_or_never().expect("reading from memory never waits")
}

pub(crate) fn http2(random: &Random) -> Vec<u8> {
    let mut bytes = HTTP2_PREFACE.to_vec();
    for _ in 0..random.below(8) {
        let payload = match random.below(3) {
            0 => vec![0; pick(random, &[0, 4, 7, 8, 9, 20])],
            _ => random_bytes(random, 40),
        };
        bytes.extend(&length(&payload).to_be_bytes()[1..]);
        bytes.extend([pick(random, &[0, 1, 4, 6, 6, 7, 7, 8]), pick(random, &[0, 1, 5]), 0, 0, 0, 1]);
        bytes.extend(payload);
    }
    bytes
}

/// However the input is split, the scanner finds the same frames as a parser that sees all of it at once.
pub(crate) fn read_http2(bytes: &[u8]) -> Verdict {
    let mut expected = Vec::new();
    let mut rest = bytes.get(HTTP2_PREFACE.len()..).unwrap_or_default();
    while let Some((&[high, middle, low, kind, flags, ..], after)) = rest.split_first_chunk::<9>() {
        let (payload, next) = after.split_at(after.len().min(u32::from_be_bytes([0, high, middle, low]) as usize));
        match (kind, payload.first_chunk::<8>()) {
            (3, _) => expected.push(ClientFrame::Reset),
            (6, Some(number)) if flags & 1 == 1 => expected.push(ClientFrame::PingAck(u64::from_be_bytes(*number))),
            (7, Some([_, _, _, _, 0, 0, 0, 0])) => expected.push(ClientFrame::GoAway),
            _ => {}
        }
        rest = next;
    }
    Verdict::accepted([1, 2 + bytes.len() % 23, usize::MAX].into_iter().all(|size| {
        let (mut scanner, mut found) = (Scanner::default(), Vec::new());
        bytes.chunks(size).for_each(|chunk| scanner.scan(chunk, |frame| found.push(frame)));
        found == expected
    }))
}

pub(crate) fn stomp(random: &Random) -> Vec<u8> {
    const HEADERS: [&str; 5] =
        ["destination:/queue/a", r"message-id:ID\cb\c1", r"odd\\name:two\r\nlines", "empty:", "größe:é:x"];
    let end = pick(random, &["\n", "\r\n"]);
    let mut text = end.repeat(below(random, 3)) + pick(random, &["MESSAGE", "CONNECTED", "RECEIPT", "ERROR"]) + end;
    for _ in 0..random.below(5) {
        text += &format!("{}{end}", pick(random, &HEADERS));
    }
    let mut body = random_bytes(random, 40);
    match random.below(2) {
        0 => text += &format!("content-length:{}{end}", body.len()),
        _ => body.retain(|byte| *byte != 0),
    }
    [text.as_bytes(), end.as_bytes(), &body, b"\0"].concat()
}

/// The result does not depend on how the input is split, and an accepted frame survives a round trip.
pub(crate) fn read_stomp(bytes: &[u8]) -> Verdict {
    let read = |bytes: &[u8], size| complete(reencode_stomp_frame(&mut BufReader::with_capacity(size, bytes))).ok();
    let whole = read(bytes, 4096);
    assert_eq!(whole, read(bytes, 1 + bytes.len() % 7));
    let Some(encoded) = whole else { return Verdict::Rejected };
    // Only other commands escape their headers in both directions, and no command ends in a carriage return.
    let command = encoded.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let is_symmetric = !command.starts_with(b"CONNECT") && !command.ends_with(b"\r");
    Verdict::accepted(!is_symmetric || read(&encoded, 4096).is_some_and(|again| again == encoded))
}

pub(crate) fn memcached(random: &Random) -> Vec<u8> {
    const LINES: [&str; 7] = [
        "STORED",
        "NOT_FOUND",
        "END",
        "VERSION 1.6.21",
        "ERROR",
        "CLIENT_ERROR bad data",
        "SERVER_ERROR object too large",
    ];
    if random.below(3) == 0 {
        return format!("{}\r\n", pick(random, &LINES)).into_bytes();
    }
    let value = random_bytes(random, 40);
    [format!("VALUE key 0 {}\r\n", value.len()).as_bytes(), &value, b"\r\nEND\r\n"].concat()
}

/// The result does not depend on how the input is split, and a value is exactly what stands between its two lines.
pub(crate) fn read_memcached(bytes: &[u8]) -> Verdict {
    let read = |size| complete(read_memcached_reply(&mut BufReader::with_capacity(size, bytes))).ok();
    let whole = read(4096);
    assert_eq!(whole, read(1 + bytes.len() % 7));
    let Some(reply) = whole else { return Verdict::Rejected };
    let after_first_line = bytes.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
    Verdict::accepted(reply.is_none_or(|value| after_first_line.starts_with(&[&value[..], b"\r\nEND\r\n"].concat())))
}

/// Returns both handshake messages of a peer connection, followed by messages of Raft and of links.
pub(crate) fn peer(random: &Random) -> Vec<u8> {
    const REQUESTS: [&str; 4] = [
        r#"{"version":8,"cluster":"a","address":"a:1","expects":7,"purpose":"append"}"#,
        r#"{"version":8,"cluster":"a","address":"a:1","expects":0,"purpose":"greet","newcomer":{"node":1,"address":"b:1"}}"#,
        r#"{"version":8,"cluster":"a","address":"a:1","expects":0,"purpose":"change","change":{"add":{"address":"b:1"}}}"#,
        r#"{"version":8,"cluster":"a","address":"a:1","expects":0,"purpose":"change","change":"status"}"#,
    ];
    const RESPONSE: &str = r#"{"version":2,"node":7,"is_member":true,"compares":[1,2,3],"leader":"b:1"}"#;
    let mut bytes = Vec::new();
    for text in [pick(random, &REQUESTS), RESPONSE] {
        bytes.extend(length(text.as_bytes()).to_le_bytes());
        bytes.extend(text.as_bytes());
    }
    for _ in 0..=random.below(6) {
        let frame = if random.below(2) == 0 { raft_frame(random) } else { link_frame(random) }.to_bytes();
        bytes.extend(length(&frame).to_le_bytes());
        bytes.push(0);
        bytes.extend(frame);
    }
    bytes
}

fn raft_frame(random: &Random) -> PeerFrame {
    let number = || random.below(9).to_le_bytes();
    let vote = || [&number()[..], &number(), &[1]].concat();
    let id = || [&[1][..], &number(), &number(), &number()].concat();
    let mut bodies = Vec::new();
    let fields = match random.below(7) {
        0 => vec![vec![2, 0], id()],
        1 => vec![vec![pick(random, &[3, 4])], vote(), id(), vec![1]],
        2 => vec![vec![5], vote(), number().to_vec(), id()],
        3 => vec![vec![6, 1], vote(), vote()],
        4 => vec![vec![8, 0], number().to_vec()],
        _ => {
            let mut parts = Parts::builder();
            parts.push(&random_bytes(random, 20));
            bodies.push(parts.finish().as_bytes().clone());
            vec![vec![1], vote(), id(), id(), vec![1, 0, 0, 0], id()[1..].to_vec(), number().to_vec(), vec![1]]
        }
    };
    PeerFrame { head: [vec![1], fields.concat()].concat().into(), bodies }
}

fn link_frame(random: &Random) -> PeerFrame {
    const HEADS: [&str; 10] = [
        "0a0b6a09080912017118022003",
        "0a098a0106080910021803",
        "0a08c201050809120163",
        "0a1f221d08091a170803100418052006280730083a09080110021a017120012002",
        "0a0a1a080801100218032004",
        "0a172215080112060801120202031a0908011201671a020203",
        "0a0fb2010c080110021803220204052801",
        "0a291a27080112170803100418052006280730083a09080110021a01712001180120022a06080110021803",
        "0a0e2a0c080112017318012201672802",
        "0a0a32080801120408021003",
    ];
    let hex = pick(random, &HEADS);
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("the sample is hexadecimal");
    PeerFrame { head: (0..hex.len()).step_by(2).map(byte).collect(), bodies: vec![Bytes::from_static(b"p"); 4] }
}

/// Every message that is accepted can be passed on, and one of Raft's survives a round trip.
pub(crate) fn read_peer(bytes: &[u8]) -> Verdict {
    use kubemq_raft::network::fuzzing::reencode;
    let Ok(messages) = complete(decode_connection(bytes)) else { return Verdict::Rejected };
    let mut verdict = Verdict::Accepted;
    for (_, frame) in messages {
        match reencode(&frame) {
            Some(encoded) => assert_eq!(reencode(&encoded), Some(encoded.clone())),
            None if kubemq_replica::links::fuzzing::decode(&frame) => {}
            None => verdict = Verdict::Rejected,
        }
    }
    verdict
}

pub(crate) fn kafka_request(random: &Random) -> Vec<u8> {
    kubemq_port_kafka::fuzzing::request(|| random.below(u64::MAX))
}

/// An accepted request survives a round trip.
pub(crate) fn read_kafka_request(bytes: &[u8]) -> Verdict {
    kubemq_port_kafka::fuzzing::read_request(bytes).map_or(Verdict::Rejected, Verdict::accepted)
}

pub(crate) fn kafka_batch(random: &Random) -> Vec<u8> {
    kubemq_port_kafka::fuzzing::batch(|| random.below(u64::MAX))
}

/// The records of an accepted batch survive a round trip.
pub(crate) fn read_kafka_batch(bytes: &[u8]) -> Verdict {
    kubemq_port_kafka::fuzzing::read_batch(bytes).map_or(Verdict::Rejected, Verdict::accepted)
}
