//! Compares the port's codec with `amq-protocol`, which is generated from RabbitMQ's specification.

use amq_protocol::frame::{AMQPFrame, gen_frame, parse_frame};
use kubemq_port_amqp::protocol::{AccessRequestOk, BasicQos, Frame, LAYOUTS};
use kubemq_runtime::Random;

use super::samples::{Sampler, framed};
use super::{decode, encode};

const SEEDS: u64 = 40;
/// The parts of a decimal in a table, and the fields that amq-protocol lacks.
const UNCOMPARED_FIELDS: [&str; 4] = ["scale:", "value:", "ticket:", "prefetch_size:"];

fn their_frame(bytes: &[u8]) -> Option<AMQPFrame> {
    parse_frame(bytes).ok().map(|(_, frame)| frame)
}

fn their_encoding(frame: &AMQPFrame) -> Vec<u8> {
    gen_frame(frame)(Vec::new().into()).unwrap().write
}

/// Returns the fields of a debug text that are flags or numbers, such as `no_wait: true`.
fn scalar_fields(debug: &str) -> Vec<String> {
    let text = debug.replace("nowait", "no_wait").replace([',', '{', '}', '(', ')'], " ");
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_name = |word: &str| word.ends_with(':') && !UNCOMPARED_FIELDS.contains(&word);
    let is_scalar = |word: &str| word.parse::<bool>().is_ok() || word.parse::<u64>().is_ok();

    words.windows(2).filter(|pair| is_name(pair[0]) && is_scalar(pair[1])).map(|pair| pair.join(" ")).collect()
}

#[test]
fn methods_have_the_same_names_fields_and_encodings() {
    for ((id, layout), seed) in LAYOUTS.iter().flat_map(|method| (0..SEEDS).map(move |seed| (method, seed))) {
        let mut bytes = Sampler { random: &Random::from_seed(seed), is_binary: false }.method(*id, layout);
        if [AccessRequestOk::ID, BasicQos::ID].contains(id) {
            // amq-protocol writes constants for the `ticket` and the `prefetch_size` of these.
            bytes = their_encoding(&their_frame(&bytes).unwrap());
        }

        let (channel, ours) = decode(&bytes).unwrap();
        let theirs = their_frame(&bytes).unwrap_or_else(|| panic!("amq-protocol rejects {ours:?}"));
        assert_eq!(encode(channel, &ours), their_encoding(&theirs), "{ours:?}");

        let (Frame::Method(ours), AMQPFrame::Method(_, theirs)) = (ours, theirs) else { panic!("not a method") };
        let theirs = format!("{theirs:?}");
        let their_name = theirs.split('(').take(2).collect::<Vec<_>>().join(".").to_lowercase();
        assert_eq!(ours.name().replace('-', ""), their_name);
        assert_eq!(scalar_fields(&format!("{ours:?}")), scalar_fields(&theirs), "{}", ours.name());
    }
}

#[test]
fn every_method_is_known() {
    for id in (0..=120).step_by(5).flat_map(|class| (0..=130).map(move |method| (class, method))) {
        // Zeros are valid for any field, so one of these lengths fits a method that exists.
        let is_theirs = (0..24).any(|length| {
            let payload = [&u16::to_be_bytes(id.0)[..], &u16::to_be_bytes(id.1), &vec![0; length]].concat();
            their_frame(&framed(1, 1, &payload)).is_some()
        });

        assert_eq!(LAYOUTS.iter().any(|(ours, _)| *ours == id), is_theirs, "{id:?}");
    }
}

#[test]
fn properties_have_the_same_encoding() {
    for seed in 0..SEEDS * 50 {
        let bytes = Sampler { random: &Random::from_seed(seed), is_binary: false }.content_header();
        let (channel, ours) = decode(&bytes).unwrap();

        assert_eq!(encode(channel, &ours), bytes, "seed {seed}");
        assert_eq!(their_encoding(&their_frame(&bytes).unwrap()), bytes, "seed {seed}");
    }
}
