//! The bytes of each stored document. They are part of the data format, so a change needs a new protocol level.

use kubemq_broker::{BatchOutcome, BatchView, Limits, NEWEST_LEVEL, Outcome, State};
use kubemq_proto::amqp::{Table, Value};

use super::*;
use crate::names::VirtualHost;

/// Decodes hexadecimal digits, and skips spaces.
fn hex(text: &str) -> Bytes {
    let digits: Vec<u32> = text.chars().filter_map(|digit| digit.to_digit(16)).collect();

    digits.chunks(2).map(|pair| u8::try_from(pair[0] * 16 + pair[1]).unwrap()).collect()
}

pub(crate) fn table<'a>(entries: impl IntoIterator<Item = (&'a str, Value)>) -> Table {
    entries.into_iter().map(|(name, value)| (Bytes::copy_from_slice(name.as_bytes()), value)).collect()
}

pub(crate) fn address(kind: Kind, name: &str) -> Address {
    Address { kind, name: Name::new(name).unwrap() }
}

/// Returns an empty state at the newest protocol level.
pub(crate) fn new_state() -> State {
    let mut state = State::new(Limits::default());
    apply(&mut state, &Operation::Raise { level: NEWEST_LEVEL });
    state
}

/// Applies an operation that must succeed.
pub(crate) fn apply(state: &mut State, operation: &Operation) {
    let entry = state.entry() + 1;
    let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations: &[operation.to_bytes()] };

    let outcome = state.apply(entry, entry, &[batch]).responses.remove(0).outcome;
    assert!(matches!(&outcome, BatchOutcome::Results(it) if !matches!(it[0], Outcome::Rejected(_))), "{outcome:?}");
}

/// Returns a state in which a channel has this declaration.
fn declared(channel: &Address, document: Bytes) -> State {
    let mut state = new_state();
    let steps = vec![channel.create(), channel.put(vec![(DECLARATION.into(), document)])];

    apply(&mut state, &Operation::Chain { steps });
    state
}

#[test]
fn the_names_of_documents_are_pinned() {
    let names = [
        BINDINGS,
        CONSUMERS,
        EXCLUSIVE_CONSUMERS,
        SHARED_CONSUMERS,
        DECLARATION,
        FORWARDING,
        EXCLUSIVE_HOLDER,
        INCOMING_BINDINGS,
        LAST_USE,
    ];

    assert_eq!(names.join(&b' '), b"b c cx cs d f o r u");
    assert_eq!(Owner::document(7), "members/7/amqp");
}

#[test]
fn a_holder_is_pinned() {
    let holder = Holder { owner: Owner { node: 1, revision: 2 }, connection: 3 };
    let pinned = hex("0000000000000001 0000000000000002 0000000000000003");

    assert_eq!(holder.encode(), pinned);
    assert_eq!(Holder::decode(&pinned), Ok(holder));
}

#[test]
fn the_name_of_a_consumer_is_pinned() {
    let owner = Owner { node: 3, revision: 2 };

    for (is_exclusive, prefix) in [(false, "6373"), (true, "6378")] {
        let pinned = hex(&format!("{prefix} 0000000000000001 0000000000000002 0000000000000003 0000000000000004"));

        assert_eq!(ConsumerName { is_exclusive, position: 1, owner, number: 4 }.encode(), pinned);
        assert_eq!(ConsumerName::position_in(&pinned), Some(1));
    }
}

#[test]
fn the_time_of_the_last_use_is_pinned() {
    let time = LastUse(0x0102_0304_0506_0708);
    let pinned = hex("0102030405060708");

    assert_eq!(time.encode(), pinned);
    assert_eq!(LastUse::decode(&pinned), Ok(time));
}

#[test]
fn an_exchange_is_pinned() {
    let declaration = ExchangeDeclaration {
        kind: "x-delayed-message".into(),
        durable: true,
        auto_delete: false,
        internal: true,
        arguments: table([("x-delayed-type", "topic".into())]),
        defaults: table([("alternate-exchange", "ae".into())]),
    };
    let pinned = Bytes::from_static(
        b"\x03\x01\0\x01\x01\0\0\0\x02ae\x01\
          \0\0\0\x19\x0ex-delayed-typeS\0\0\0\x05topic\
          \0\0\0\x1a\x12alternate-exchangeS\0\0\0\x02ae",
    );
    assert_eq!(declaration.encode(&declaration.summarize("").unwrap()), pinned);

    let state = declared(&address(Kind::Exchange, "x"), pinned);
    assert_eq!(ExchangeDeclaration::of(state.channel(Kind::Exchange, "x").unwrap()), Ok(Some(declaration)));

    let kinds = [ExchangeKind::Direct, ExchangeKind::Fanout, ExchangeKind::Topic, ExchangeKind::Headers];
    assert_eq!(kinds.map(|kind| kind as u8), [1, 2, 3, 4]);
}

#[test]
fn a_queue_and_its_forwarding_are_pinned() {
    let declaration = QueueDeclaration {
        durable: true,
        exclusive: false,
        auto_delete: true,
        arguments: table([("x-dead-letter-exchange", "dlx".into())]),
        defaults: table([("x-dead-letter-routing-key", "k".into())]),
    };
    let stored = StoredQueue { declaration, host: VirtualHost::new("shop"), creator: "me".to_owned() };
    let pinned = Bytes::from_static(
        b"\x01\0\x01\
          \0\0\0\x1f\x16x-dead-letter-exchangeS\0\0\0\x03dlx\
          \0\0\0\x20\x19x-dead-letter-routing-keyS\0\0\0\x01k\
          \0\0\0\x04shop\0\0\0\x02me",
    );
    assert_eq!(stored.encode(), pinned);

    let queue = address(Kind::Queue, "shop.q");
    let mut state = declared(&queue, pinned);
    apply(&mut state, &stored.prepare_forward_queue(&queue).unwrap().unwrap());
    let forward = state.channel(Kind::Queue, "shop.q..forward").unwrap();
    let pinned = b"\0\0\0\x06shop.q\0\0\0\x04shop\0\0\0\x03dlx\0\x01\0\0\0\x01k";
    assert_eq!(forward.documents().get(FORWARDING).unwrap()[..], pinned[..]);

    assert_eq!(Forwarding::of(forward), stored.forwarding(&queue.name));
    assert_eq!(StoredQueue::of(state.channel(Kind::Queue, "shop.q").unwrap()), Ok(Some(stored)));
}

#[test]
fn the_arguments_that_rules_obey_are_pinned() {
    let arguments = table([
        ("x-message-ttl", 1.into()),
        ("x-max-length", 2.into()),
        ("x-max-length-bytes", 3.into()),
        ("x-delivery-limit", 4.into()),
        ("x-max-priority", 6.into()),
        ("x-consumer-timeout", 7.into()),
        ("x-dead-letter-exchange", "".into()),
    ]);
    let rules = QueueDeclaration { arguments, ..QueueDeclaration::default() }.interpret("").unwrap().rules;
    let pinned = serde_json::json!({
        "maxAgeMs": 1, "maxMessages": 2, "maxBytes": 3, "dropsOldest": true, "maxReceiveCount": 5,
        "priorities": {"upTo": 6}, "processingTimeoutMs": 7, "forwards": true,
    });

    assert_eq!(serde_json::to_value(rules).unwrap(), pinned);
}

#[test]
fn a_binding_and_its_names_are_pinned() {
    const ID: &str = "4c7bf4b1b0cc30882d8688abd4926dad";

    let arguments = table([("k", "v".into()), ("n", Value::I32(5)), ("p", Value::Void)]);
    let binding = Binding { destination: ChannelId(2), source: ChannelId(1), key: "a.*".into(), arguments };
    let pinned =
        hex("0000000000000002 0000000000000001 00000003 612e2a 00000012 016b530000000176 016e4900000005 017056");
    assert_eq!(binding.encode(), pinned);
    assert_eq!(Binding::decode(&pinned).as_ref(), Ok(&binding));
    assert_eq!(binding.incoming_name(), hex(&format!("72 {ID}")));

    let hashes = "0110 88c7237a679a34619a40f6e6302692e2 \
                  0110 b7bcece28c225c5a41ec67346b4d6cec \
                  0110 dd83ed0d07c0ce13dd7a9005950031f1";
    for (kind, path) in [
        (ExchangeKind::Direct, "0103 612e2a"),
        (ExchangeKind::Fanout, ""),
        (ExchangeKind::Topic, "0101 61 0101 2a"),
        (ExchangeKind::Headers, hashes),
    ] {
        assert_eq!(binding.names(kind).unwrap(), [hex(&format!("62 {path} 00 {ID}"))], "{kind:?}");
    }
}
