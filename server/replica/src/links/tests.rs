//! Pins the bytes on a link to those of the previous release, so that a cluster can be upgraded one node at a time.
//!
//! The hex strings were produced by the encoder of that version. Never change one: add new messages under new tags.

use std::fmt::Debug;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Kind, Name, Operation};
use kubemq_status::ChannelCounters;
use kubemq_storage::log::PartRead;

use super::Link;
use super::message::*;
use super::ports::{PortRequest, Route};
use super::request::Request;
use super::requests::*;
use crate::dispatch::{CopyMetadata, Reserved};

const CALL: u64 = 9;

/// Checks that `message` encodes to `hex`, and decodes from it.
fn check<T: LinkCodec + PartialEq + Debug>(message: T, hex: &str) {
    let bytes = T::encode_head(vec![message.clone()]);
    assert_eq!(hex::encode(&bytes), hex, "{message:?}");
    assert_eq!(T::decode_head(bytes), Some(vec![Some(message)]));
}

/// Checks a request, and that the other node decodes the same request from it.
fn check_request<R: Request<Transport = Link> + Debug>(request: R, hex: &str) {
    let expected = format!("({request:?}, Responder {{ call: {CALL},");
    let EncodedRequest { mut head, payloads } = request.encode();
    head.set_call(CALL);
    let message = LinkMessage::Request(head.clone());
    assert_eq!(message.payload_count(), payloads.len());
    check(message, hex);
    let incoming = format!("{:?}", Incoming::decode(head, payloads));
    assert!(incoming.contains(&expected), "{incoming}");
}

/// Checks a response, and that the caller decodes the same response from it.
fn check_response<R: Request<Transport = Link, Response: Debug>>(response: R::Response, hex: &str) {
    let expected = format!("{response:?}");
    let reply = Reply { call: CALL, ..R::encode_response(response) };
    check(ServerMessage::Reply(reply.clone()), hex);
    assert_eq!(format!("{:?}", R::decode_response(reply).unwrap()), expected);
}

fn reserved() -> Reserved {
    let copy = CopyMetadata {
        time: 1,
        expires_at: 2,
        rerouted_from: Some("q".into()),
        cleared_policy: true,
        has_expired: false,
        order: Default::default(),
        death: None,
    };
    Reserved {
        channel: ChannelId(3),
        sequence: 4,
        entry: 5,
        part: 6,
        bytes: 7,
        receive_count: 8,
        may_be_redelivered: false,
        copy: Some(copy),
    }
}

fn port_request(route: Route, identity: Option<&str>, body: &'static str) -> PortRequest {
    PortRequest { route, identity: identity.map(str::to_owned), body: body.into() }
}

#[test]
fn requests_of_ports_keep_the_frames_of_the_previous_release() {
    check_request(port_request(Route::GROUPS, None, r#""List""#), "0a0de2030a08091206224c69737422");
    check_response::<PortRequest>(Some(r#"{"Ok":"Done"}"#.into()), "0a13221108092a0d7b224f6b223a22446f6e65227d");

    let settlement = port_request(Route::SETTLEMENTS, None, "ack");
    assert_eq!(settlement.clone().encode().payloads, ["ack"]);
    check_request(settlement, "0a05c201020809");
}

#[test]
fn a_new_route_leaves_the_field_that_the_previous_release_reads_empty() {
    check_request(port_request(Route(2), Some("c"), "x"), "0a0de2030a080918022201632a0178");
}

#[test]
fn requests() {
    let queue = || "q".to_owned();
    check_request(Register { term: 2 }, "0a06120408091002");
    check_request(PeekQueue { queue: queue(), from: 2, max: 3 }, "0a0b6a09080912017118022003");
    check_request(AwaitArrival { queue: queue() }, "0a0772050809120171");
    check_request(PreparePurge { queue: queue() }, "0a077a050809120171");
    check_request(ReadPart { entry: 2, part: 3 }, "0a098a0106080910021803");
    check_request(
        ReplaceStream { key: "k".into(), successor_node: 2, is_for_leader: true },
        "0a0cba0409080912016b18022001",
    );
    check_request(ReadHolders { queue: ChannelId(2), sequences: vec![3] }, "0a0a920307080910021a0103");
    check_request(
        ReadDeliveries { queue: ChannelId(2), keys: vec![kubemq_broker::QueueKey::new(3, 4)] },
        "0a0d9a030a080910021a0103220104",
    );
    check_request(super::requests::ReserveRetry { queue: ChannelId(2), sequence: 3 }, "0a0aaa0307080910021a0103");
    check_request(super::requests::CountConsumers { queues: vec![ChannelId(3)] }, "0a08b2030508091a0103");
    check_request(Flush, "0a03980109");
    check_request(port_request(Route::SETTLEMENTS, Some("c"), "ack"), "0a08c201050809120163");
    check_request(ReadCounters { pattern: 2 }, "0a07ca010408091002");
}

#[test]
fn responses() {
    let empty = "0a0422020809";
    check_response::<Register>((), empty);
    check_response::<AwaitArrival>((), empty);
    check_response::<Flush>((), empty);
    check_response::<PreparePurge>(None, empty);
    check_response::<PortRequest>(None, empty);
    check_response::<PortRequest>(Some(Bytes::new()), "0a06220408092a00");
    check_response::<PortRequest>(Some("ok".into()), "0a08220608092a026f6b");
    check_response::<PeekQueue>(
        PeekedMessages { messages: vec![reserved()], applied: 2 },
        "0a1f221d08091a170803100418052006280730083a09080110021a017120012002",
    );
    check_response::<ReadPart>(PartRead { time: 2, bytes: "body".into() }, "0a0c220a08092a04626f64793002");
    let channel = Name::new("q").unwrap();
    let purge = Operation::Purge { kind: Kind::Queue, channel, upto: 5, in_flight: [2].into_iter().collect() };
    check_response::<PreparePurge>(Some(purge), "0a0f220d08092a09080101017105010200");
    let counted = ChannelCounters {
        sent: 1,
        sent_bytes: 2,
        delivered: 3,
        delivered_bytes: 4,
        dropped: 5,
        responses: 6,
        subscribers: 7,
        last_seen: 8,
    };
    check_response::<ReadCounters>(
        vec![("e".into(), counted)],
        "0a1b221908092a150a130a016510011802200328043005380640074808",
    );
    let Incoming::Flush(_, responder) = Incoming::decode(WireRequest::Flush(CALL), Vec::new()) else { unreachable!() };
    check(responder.reject(), "0a06220408091001");
}

#[test]
fn notifications() {
    let check = |notification, hex| check(LinkMessage::Notification(notification), hex);
    let messages = || Messages { channel: 1, sequences: vec![2, 3], is_undelivered: false };
    let interest = || Interest { pattern: 1, channel: "c".to_owned(), group: "g".to_owned(), ends: true, member: None };
    let received = vec![GroupClaim { channel: 1, group: "g".to_owned(), ranges: vec![2, 3], generation: 0 }];
    check(Notification::Hello(Hello { node: 1, incarnation: 2 }), "0a060a0408011002");
    check(Notification::Batch(Operations { epoch: 1, number: 2, count: 3, timeout_ms: 4 }), "0a0a1a080801100218032004");
    check(
        Notification::Claims(Claims { term: 1, held: vec![messages()], received }),
        "0a172215080112060801120202031a0908011201671a020203",
    );
    check(
        Notification::OpenPoll(OpenPoll { poll_id: 1, queue: "q".to_owned(), max_bytes: 2, is_streaming: false }),
        "0a092a0708011201711802",
    );
    check(Notification::PollCredit(PollCredit { poll_id: 1, messages: 2 }), "0a06320408011002");
    check(Notification::ClosePoll(1), "0a023801");
    check(Notification::Release(messages()), "0a084206080112020203");
    check(Notification::SkipOversized(Oversized { channel: 1, sequence: 2, bytes: 3 }), "0a084a06080110021803");
    check(Notification::Settling(messages()), "0a085206080112020203");
    check(Notification::Claim(messages()), "0a085a06080112020203");
    check(
        Notification::Corrupt(WireReserved::from(&reserved())),
        "0a1962170803100418052006280730083a09080110021a01712001",
    );
    check(Notification::Cancel(1), "0a03800101");
    check(Notification::Interest(interest()), "0a0d92010a08011201631a01672001");
    check(Notification::Response(ResponseToken { token: "t".to_owned() }), "0a06a201030a0174");
    check(Notification::Join(1), "0a03a80101");
    check(
        Notification::MemberCredit(MemberCredit {
            member: 1,
            events: 2,
            arrived: 3,
            before: vec![4, 5],
            leaves: true,
            kept: 0,
        }),
        "0a0fb2010c080110021803220204052801",
    );
    check(Notification::MemberCredit(MemberCredit { kept: 6, ..MemberCredit::default() }), "0a05b201023006");
    check(Notification::Quit(1), "0a03b80101");
    check(Notification::ForgetCounters(interest()), "0a0dd2010a08011201631a01672001");
}

#[test]
fn messages_of_the_serving_node() {
    let messages = vec![WireReserved::from(&reserved())];
    let oversized = Some(Oversized { channel: 1, sequence: 2, bytes: 3 });
    let pubsub =
        PubSubBatch { pattern: 1, subject: "s".to_owned(), for_each: true, groups: vec!["g".to_owned()], count: 2 };
    check(ServerMessage::Hello(Hello { node: 1, incarnation: 2 }), "0a060a0408011002");
    check(ServerMessage::Rejected(1), "0a021001");
    check(
        ServerMessage::Polled(PollResponse {
            ends_credit: false,
            poll_id: 1,
            messages,
            has_more: true,
            applied: 2,
            oversized,
            is_withheld: false,
        }),
        "0a291a27080112170803100418052006280730083a09080110021a01712001180120022a06080110021803",
    );
    check(ServerMessage::PubSub(pubsub), "0a0e2a0c080112017318012201672802");
    for (wall_time, hex) in [(0, "0a0a32080801120408021003"), (4, "0a0c320a08011206080210031804")] {
        let headers = vec![EventHeader { sequence: 2, time: 3, wall_time }];
        check(ServerMessage::Events(MemberEvents { member: 1, headers }), hex);
    }
    check(ServerMessage::MemberEnded(1), "0a023801");
}
