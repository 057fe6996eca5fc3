//! One row per rule, plus rows that break several rules at once to test the order of the checks.

use bytes::Bytes;
use kubemq_gateway::validate as rules;
use kubemq_proto::kubemq::{Event, QueueMessage, QueueMessagePolicy, Response};
use kubemq_proto::validate::{
    ENVELOPE_BYTES, MANAGEMENT_CHANNEL, MAX_NAME_BYTES, MAX_SUBJECT_BYTES, has_empty_token, is_deliverable,
};
use prost::Message as _;

use super::*;

// These run this module's checks and then the session's, as a KubeMQ call does.

fn queue_name(name: &str) -> Result<(), Rejection> {
    Ok(rules::queue_name(name)?)
}

fn channel_name(name: &str) -> Result<(), Rejection> {
    Ok(rules::channel_name(name)?)
}

fn send(message: &QueueMessage, limits: &QueueLimits) -> Result<(), Rejection> {
    rules::queue_message(&message.clone().into(), limits)?;
    Ok(rules::storable_message(&message.channel, message.encoded_len(), limits)?)
}

fn check_request(request: &Request) -> Result<RequestType, Rejection> {
    request_type(request)?;
    rules::request(&request.clone().into())?;
    Ok(request.request_type_data())
}

fn event(event: &Event) -> Result<(), Rejection> {
    Ok(rules::event(&event.clone().into())?)
}

fn storable_event(event: &Event, max_message_bytes: usize) -> Result<(), Rejection> {
    let limits = QueueLimits { max_message_bytes, ..QueueLimits::default() };
    Ok(rules::storable_event(&event.channel, event.encoded_len(), &limits)?)
}

fn events_subscription(subscribe: &Subscribe) -> Result<(), Rejection> {
    no_start(subscribe)?;
    Ok(rules::subscriber(&subscribe.into())?)
}

fn requests_subscription(subscribe: &Subscribe) -> Result<RequestKind, Rejection> {
    let kind = subscribed_requests(subscribe)?;
    rules::subscriber(&subscribe.into())?;
    Ok(kind)
}

fn stored_events(subscribe: &Subscribe, mode: CompatibilityMode) -> Result<Position, Rejection> {
    let position = start(subscribe, &Identity::default(), mode)?;
    rules::stored_subscriber(&subscribe.into(), position, false)?;
    Ok(position)
}

fn response(response: &Response) -> Result<(), Rejection> {
    Ok(rules::response(&response.clone().into())?)
}

fn message() -> QueueMessage {
    QueueMessage {
        client_id: "c".to_owned(),
        channel: "q".to_owned(),
        body: Bytes::from_static(b"b"),
        ..QueueMessage::default()
    }
}

fn with_policy(change: impl FnOnce(&mut QueueMessagePolicy)) -> QueueMessage {
    let mut policy = QueueMessagePolicy::default();
    change(&mut policy);
    QueueMessage { policy: Some(policy), ..message() }
}

fn too_long(invalid: Rejection) -> Rejection {
    Rejection::NameTooLong(Box::new(invalid), MAX_NAME_BYTES)
}

#[test]
fn queue_names_are_validated() {
    let long = "x".repeat(256);
    let longer = "x".repeat(257);
    let accepted = ["q", "a.b", "a/b", "a:b", "a;b", "größe", "_QUEUES_", ".a", "a..b", long.as_str()];
    let rejected = [
        "",
        "a.",
        ".",
        "a b",
        "a\tb",
        "a\nb",
        "a\rb",
        "a\0b",
        "a\u{a0}b",
        "a\u{2003}b",
        "a\u{7f}b",
        "a*",
        "*",
        "a.>",
        "a>b",
        MANAGEMENT_CHANNEL,
    ];
    assert_eq!(queue_name(&longer), Err(too_long(Rejection::QueueName)));
    for name in accepted {
        assert_eq!(queue_name(name), Ok(()), "{name:?}");
    }
    for name in rejected {
        assert_eq!(queue_name(name), Err(Rejection::QueueName), "{name:?}");
    }
    for name in [".a", "a..b", "..", ".."] {
        assert!(has_empty_token(name), "{name:?}");
    }
    assert!(!has_empty_token("a.b.c"));
}

#[test]
fn other_channel_names_report_the_first_error() {
    let longer = "x".repeat(257);
    let rows: &[(&str, Result<(), Rejection>)] = &[
        ("a", Ok(())),
        ("a.b/c:d", Ok(())),
        ("", Err(Rejection::EmptyChannel)),
        (&longer, Err(too_long(Rejection::EmptyChannel))),
        (MANAGEMENT_CHANNEL, Err(Rejection::EmptyChannel)),
        ("a.", Err(Rejection::ChannelEndsWithDot)),
        ("a *.", Err(Rejection::ChannelEndsWithDot)),
        ("a b", Err(Rejection::ChannelWhiteSpace)),
        ("a *", Err(Rejection::ChannelWhiteSpace)),
        ("a\rb", Err(Rejection::ChannelWhiteSpace)),
        ("a*", Err(Rejection::ChannelWildcard)),
        ("a..b", Err(Rejection::EmptyChannel)),
        (".a", Err(Rejection::EmptyChannel)),
    ];
    for (name, expected) in rows {
        assert_eq!(channel_name(name), *expected, "{name:?}");
    }
}

#[test]
fn sends_report_the_first_error() {
    let limits = QueueLimits::default();
    let rows: Vec<(QueueMessage, Result<(), Rejection>)> = vec![
        (message(), Ok(())),
        (QueueMessage { metadata: "m".to_owned(), body: Bytes::new(), ..message() }, Ok(())),
        (QueueMessage { client_id: String::new(), ..message() }, Err(Rejection::EmptyClientId)),
        (QueueMessage::default(), Err(Rejection::EmptyClientId)),
        (QueueMessage { channel: String::new(), body: Bytes::new(), ..message() }, Err(Rejection::QueueName)),
        (QueueMessage { channel: "a.".to_owned(), ..message() }, Err(Rejection::QueueName)),
        (QueueMessage { channel: "a b".to_owned(), ..message() }, Err(Rejection::QueueName)),
        (QueueMessage { channel: "a*".to_owned(), ..message() }, Err(Rejection::QueueName)),
        (QueueMessage { channel: "a>".to_owned(), ..message() }, Err(Rejection::QueueName)),
        (QueueMessage { body: Bytes::new(), ..message() }, Err(Rejection::EmptyMessage)),
        (
            QueueMessage { body: Bytes::new(), ..with_policy(|policy| policy.expiration_seconds = -1) },
            Err(Rejection::EmptyMessage),
        ),
        (with_policy(|policy| policy.expiration_seconds = -1), Err(Rejection::Expiration)),
        (with_policy(|policy| policy.expiration_seconds = 31_622_401), Err(Rejection::Expiration)),
        (with_policy(|policy| policy.expiration_seconds = 31_622_400), Ok(())),
        (with_policy(|policy| policy.max_receive_count = -1), Err(Rejection::ReceiveCount)),
        (with_policy(|policy| policy.max_receive_count = 1025), Err(Rejection::ReceiveCount)),
        (with_policy(|policy| policy.max_receive_count = 1024), Ok(())),
        (with_policy(|policy| policy.delay_seconds = -1), Err(Rejection::Delay)),
        (with_policy(|policy| policy.delay_seconds = 31_622_401), Err(Rejection::Delay)),
        (with_policy(|policy| policy.delay_seconds = 31_622_400), Ok(())),
        (
            with_policy(|policy| {
                policy.expiration_seconds = -1;
                policy.max_receive_count = -1;
                policy.delay_seconds = -1;
                policy.max_receive_queue = "a b".to_owned();
            }),
            Err(Rejection::Expiration),
        ),
        (
            with_policy(|policy| {
                policy.max_receive_count = -1;
                policy.delay_seconds = -1;
            }),
            Err(Rejection::ReceiveCount),
        ),
        (
            with_policy(|policy| {
                policy.delay_seconds = -1;
                policy.max_receive_queue = ">".to_owned();
            }),
            Err(Rejection::Delay),
        ),
        (with_policy(|policy| policy.max_receive_queue = "a b".to_owned()), Err(Rejection::QueueName)),
        (with_policy(|policy| policy.max_receive_queue = "a.".to_owned()), Err(Rejection::QueueName)),
        (with_policy(|policy| policy.max_receive_queue = ">".to_owned()), Err(Rejection::QueueName)),
        (with_policy(|policy| policy.max_receive_queue = "a..b".to_owned()), Err(Rejection::QueueName)),
        (with_policy(|policy| policy.max_receive_queue = "x".repeat(257)), Err(too_long(Rejection::QueueName))),
        (with_policy(|policy| policy.max_receive_queue = "x".repeat(256)), Ok(())),
        (with_policy(|policy| policy.max_receive_queue = "q".to_owned()), Ok(())),
        (QueueMessage { channel: "a..b".to_owned(), ..message() }, Err(Rejection::PublishName)),
        (QueueMessage { channel: ".a".to_owned(), ..message() }, Err(Rejection::PublishName)),
        (
            QueueMessage { channel: ".a".to_owned(), ..with_policy(|policy| policy.delay_seconds = -1) },
            Err(Rejection::Delay),
        ),
    ];
    for (message, expected) in rows {
        assert_eq!(send(&message, &limits), expected, "{message:?}");
    }
}

#[test]
fn a_message_may_reach_the_size_limit_but_not_exceed_it() {
    let limits = QueueLimits { max_message_bytes: ENVELOPE_BYTES + 100, ..QueueLimits::default() };
    let fits = |body: usize| QueueMessage { body: Bytes::from(vec![1; body]), ..message() };
    let envelope = fits(90).encoded_len() - 90;
    assert_eq!(send(&fits(100 - envelope), &limits), Ok(()));
    assert_eq!(send(&fits(101 - envelope), &limits), Err(Rejection::PayloadTooLarge));
}

#[test]
fn receives_report_the_first_error() {
    let limits = QueueLimits::default();
    let good = || ReceiveQueueMessagesRequest {
        client_id: "c".to_owned(),
        channel: "q".to_owned(),
        max_number_of_messages: 10,
        wait_time_seconds: 0,
        ..ReceiveQueueMessagesRequest::default()
    };
    let bad_wait = |seconds| ReceiveQueueMessagesRequest { wait_time_seconds: seconds, ..good() };
    let bad_max = |max| ReceiveQueueMessagesRequest { max_number_of_messages: max, wait_time_seconds: -1, ..good() };
    let named = |name: &str| ReceiveQueueMessagesRequest { channel: name.to_owned(), ..good() };
    assert_eq!(receive(&good(), &limits), Ok(Receive { max: 10, wait: Duration::from_secs(1) }));
    assert_eq!(receive(&bad_wait(3600), &limits), Ok(Receive { max: 10, wait: Duration::from_secs(3600) }));
    let rows = vec![
        (ReceiveQueueMessagesRequest::default(), Rejection::EmptyClientId),
        (ReceiveQueueMessagesRequest { max_number_of_messages: 0, ..named("a b") }, Rejection::QueueName),
        (bad_max(0), Rejection::MaxMessages),
        (bad_max(-1), Rejection::MaxMessages),
        (bad_max(1025), Rejection::MaxMessages),
        (bad_wait(-1), Rejection::WaitTimeout),
        (bad_wait(3601), Rejection::WaitTimeout),
        (ReceiveQueueMessagesRequest { wait_time_seconds: -1, ..named("a..b") }, Rejection::WaitTimeout),
        (named("a..b"), Rejection::QueueSubscribe),
        (named(".a"), Rejection::QueueSubscribe),
    ];
    for (request, expected) in rows {
        assert_eq!(receive(&request, &limits), Err(expected), "{request:?}");
    }
}

#[test]
fn ack_alls_report_the_first_error() {
    let limits = QueueLimits::default();
    let request = |client: &str, channel: &str, wait| AckAllQueueMessagesRequest {
        client_id: client.to_owned(),
        channel: channel.to_owned(),
        wait_time_seconds: wait,
        ..AckAllQueueMessagesRequest::default()
    };
    let rows = [
        (request("c", "q", 0), Ok(Duration::from_secs(1))),
        (request("c", "q", 5), Ok(Duration::from_secs(5))),
        (request("", "", -1), Err(Rejection::EmptyClientId)),
        (request("c", "a.", -1), Err(Rejection::QueueName)),
        (request("c", "q", -1), Err(Rejection::WaitTimeout)),
        (request("c", "q", 3601), Err(Rejection::WaitTimeout)),
        (request("c", "a..b", 3601), Err(Rejection::WaitTimeout)),
        (request("c", "a..b", 1), Err(Rejection::QueueSubscribe)),
        (request("c", "b..redrive", 1), Ok(Duration::from_secs(1))),
    ];
    for (request, expected) in rows {
        assert_eq!(ack_all(&request, &limits), expected, "{request:?}");
    }
}

fn step(kind: StreamRequestType) -> StreamQueueMessagesRequest {
    StreamQueueMessagesRequest {
        client_id: "c".to_owned(),
        channel: "q".to_owned(),
        stream_request_type_data: kind.into(),
        ref_sequence: 1,
        modified_message: Some(message()),
        ..StreamQueueMessagesRequest::default()
    }
}

#[test]
fn stream_receives_report_the_first_error() {
    let limits = QueueLimits::default();
    let good = || step(StreamRequestType::ReceiveMessage);
    let visibility = Duration::from_secs(60);
    let wait = Duration::from_secs(1);
    assert_eq!(stream(&good(), &limits), Ok(StreamStep::Receive { visibility, wait }));
    let rows = vec![
        (StreamQueueMessagesRequest { client_id: String::new(), ..good() }, Rejection::EmptyClientId),
        (StreamQueueMessagesRequest { channel: String::new(), visibility_seconds: -1, ..good() }, Rejection::QueueName),
        (StreamQueueMessagesRequest { visibility_seconds: -1, wait_time_seconds: -1, ..good() }, Rejection::Visibility),
        (StreamQueueMessagesRequest { visibility_seconds: 43_201, ..good() }, Rejection::Visibility),
        (StreamQueueMessagesRequest { wait_time_seconds: -1, ..good() }, Rejection::WaitTimeout),
        (StreamQueueMessagesRequest { wait_time_seconds: 3601, ..good() }, Rejection::WaitTimeout),
    ];
    for (request, expected) in rows {
        assert_eq!(stream(&request, &limits), Err(expected), "{request:?}");
    }
}

#[test]
fn stream_settlements_report_the_first_error() {
    let limits = QueueLimits::default();
    let zero = |kind| StreamQueueMessagesRequest { ref_sequence: 0, ..step(kind) };
    let unknown =
        |kind| StreamQueueMessagesRequest { stream_request_type_data: kind, ..StreamQueueMessagesRequest::default() };
    let modified = |message| StreamQueueMessagesRequest {
        modified_message: message,
        visibility_seconds: -1,
        ..step(StreamRequestType::SendModifiedMessage)
    };
    let rows = vec![
        (step(StreamRequestType::AckMessage), Ok(StreamStep::Ack { sequence: 1 })),
        (zero(StreamRequestType::AckMessage), Err(Rejection::AckSequence)),
        (step(StreamRequestType::RejectMessage), Ok(StreamStep::Reject { sequence: 1 })),
        (zero(StreamRequestType::RejectMessage), Err(Rejection::AckSequence)),
        (
            StreamQueueMessagesRequest { visibility_seconds: 4, ..zero(StreamRequestType::ModifyVisibility) },
            Ok(StreamStep::ModifyVisibility(Duration::from_secs(4))),
        ),
        (zero(StreamRequestType::ModifyVisibility), Ok(StreamStep::ModifyVisibility(Duration::from_secs(60)))),
        (
            StreamQueueMessagesRequest { visibility_seconds: -1, ..step(StreamRequestType::ModifyVisibility) },
            Err(Rejection::Visibility),
        ),
        (zero(StreamRequestType::ResendMessage), Ok(StreamStep::Resend)),
        (
            StreamQueueMessagesRequest { channel: String::new(), ..step(StreamRequestType::ResendMessage) },
            Err(Rejection::QueueName),
        ),
        (step(StreamRequestType::SendModifiedMessage), Ok(StreamStep::SendModified)),
        (modified(None), Err(Rejection::NoModifiedMessage)),
        (modified(Some(QueueMessage::default())), Err(Rejection::EmptyClientId)),
        (modified(Some(with_policy(|policy| policy.delay_seconds = -1))), Err(Rejection::Delay)),
        (modified(Some(message())), Err(Rejection::Visibility)),
        (unknown(0), Err(Rejection::EmptyClientId)),
        (StreamQueueMessagesRequest { client_id: "c".to_owned(), ..unknown(0) }, Err(Rejection::StreamRequestType)),
        (StreamQueueMessagesRequest { client_id: "c".to_owned(), ..unknown(7) }, Err(Rejection::StreamRequestType)),
    ];
    for (request, expected) in rows {
        assert_eq!(stream(&request, &limits), expected, "{request:?}");
    }
}

#[test]
fn gets_report_the_first_error_and_fill_in_defaults() {
    let limits = QueueLimits::default();
    let request = |client: &str, channel: &str, max_items, wait_timeout| QueuesDownstreamRequest {
        client_id: client.to_owned(),
        channel: channel.to_owned(),
        max_items,
        wait_timeout,
        ..QueuesDownstreamRequest::default()
    };
    let get_of = |max, millis| Ok(GetParameters { max, wait: Duration::from_millis(millis) });
    let rows = [
        (request("c", "q", 10, 2500), get_of(10, 2500)),
        (request("c", "q", 10, 1), get_of(10, 1)),
        (request("c", "q", 0, 0), get_of(200_000, 0)),
        (request("c", "q", -3, -7), get_of(200_000, 0)),
        (request("", "", 1, 1), Err(Rejection::EmptyClientId)),
        (request("c", "", 1, 1), Err(Rejection::QueueName)),
        (request("c", ">", 1, 1), Err(Rejection::QueueName)),
        (request("c", "a..b", 1, 1), Err(Rejection::QueueSubscribe)),
    ];
    for (request, expected) in rows {
        assert_eq!(get(&request, &limits), expected, "{request:?}");
    }
}

#[test]
fn requests_report_the_first_error() {
    let good = || Request {
        request_type_data: RequestType::Query.into(),
        client_id: "c".to_owned(),
        channel: "r".to_owned(),
        metadata: "m".to_owned(),
        timeout: 1000,
        ..Request::default()
    };
    let named = |name: &str| Request { channel: name.to_owned(), timeout: 0, ..good() };
    let rows = vec![
        (good(), Ok(RequestType::Query)),
        (Request::default(), Err(Rejection::RequestType)),
        (Request { request_type_data: 3, ..good() }, Err(Rejection::RequestType)),
        (Request { client_id: String::new(), channel: String::new(), ..good() }, Err(Rejection::EmptyClientId)),
        (named(""), Err(Rejection::EmptyChannel)),
        (named("a *."), Err(Rejection::ChannelEndsWithDot)),
        (named("a *"), Err(Rejection::ChannelWhiteSpace)),
        (named("a.*"), Err(Rejection::ChannelWildcard)),
        (Request { metadata: String::new(), timeout: 0, ..good() }, Err(Rejection::RequestTimeout)),
        (Request { timeout: -1, ..good() }, Err(Rejection::RequestTimeout)),
        (Request { metadata: String::new(), cache_key: "k".to_owned(), ..good() }, Err(Rejection::EmptyRequest)),
        (Request { cache_key: "k".to_owned(), ..good() }, Err(Rejection::CacheTtl)),
        (
            Request {
                cache_key: "k".to_owned(),
                cache_ttl: 1,
                request_type_data: RequestType::Command.into(),
                ..good()
            },
            Ok(RequestType::Command),
        ),
    ];
    for (request, expected) in rows {
        assert_eq!(check_request(&request), expected, "{request:?}");
    }
}

fn sent_event(client: &str, channel: &str, body: &'static str) -> Event {
    Event {
        client_id: client.to_owned(),
        channel: channel.to_owned(),
        body: Bytes::from_static(body.as_bytes()),
        ..Event::default()
    }
}

#[test]
fn events_report_the_first_error() {
    let long = "x".repeat(MAX_SUBJECT_BYTES);
    let longer = "x".repeat(MAX_SUBJECT_BYTES + 1);
    for channel in ["a", "a.b", "a..b", ".a", "a/b:c;d", "größe", long.as_str()] {
        assert_eq!(event(&sent_event("c", channel, "b")), Ok(()), "{channel:.40}");
    }
    let rows = [
        (sent_event("", "", ""), Rejection::EmptyClientId),
        (sent_event("c", "", ""), Rejection::EmptyChannel),
        (sent_event("c", MANAGEMENT_CHANNEL, "b"), Rejection::EmptyChannel),
        (sent_event("c", "a *.", ""), Rejection::ChannelEndsWithDot),
        (sent_event("c", "a *", ""), Rejection::ChannelWhiteSpace),
        (sent_event("c", "a\tb", ""), Rejection::ChannelWhiteSpace),
        (sent_event("c", "a\0b", ""), Rejection::ChannelWhiteSpace),
        (
            sent_event("c", &longer, "b"),
            Rejection::NameTooLong(Box::new(Rejection::ChannelWhiteSpace), MAX_SUBJECT_BYTES),
        ),
        (sent_event("c", "a.*", ""), Rejection::ChannelWildcard),
        (sent_event("c", "a>b", ""), Rejection::ChannelWildcard),
        (sent_event("c", "a", ""), Rejection::EmptyMessage),
    ];
    for (sent, expected) in rows {
        assert_eq!(event(&sent), Err(expected), "{:.40}", sent.channel);
    }
    let tags_only = Event { tags: [("k".to_owned(), "v".to_owned())].into(), ..sent_event("c", "a", "") };
    assert_eq!(event(&tags_only), Err(Rejection::EmptyMessage));
    let metadata_only = Event { metadata: "m".to_owned(), ..sent_event("c", "a", "") };
    assert_eq!(event(&metadata_only), Ok(()));
}

fn subscription(kind: SubscribeType, client: &str, channel: &str, group: &str) -> Subscribe {
    Subscribe {
        subscribe_type_data: kind.into(),
        client_id: client.to_owned(),
        channel: channel.to_owned(),
        group: group.to_owned(),
        ..Subscribe::default()
    }
}

#[test]
fn subscriptions_report_the_first_error() {
    let events = |client, channel, group| subscription(SubscribeType::Events, client, channel, group);
    for channel in ["a", "a.*", "a.>", ">", "*", "a*b", "a.>.b", "a/b:c"] {
        assert_eq!(events_subscription(&events("c", channel, "g:1")), Ok(()), "{channel}");
    }
    let with_start = |subscribe| Subscribe { events_store_type_data: 1, ..subscribe };
    let rows = [
        (with_start(events("", "", "g 1")), Rejection::EmptyClientId),
        (with_start(events("c", "", "g 1")), Rejection::EmptyChannel),
        (with_start(events("c", "a .", "g 1")), Rejection::ChannelEndsWithDot),
        (with_start(events("c", "a b", "g 1")), Rejection::ChannelWhiteSpace),
        (with_start(events("c", "a..b", "g 1")), Rejection::StartWithoutStore),
        (events("c", "a..b", "g 1"), Rejection::Subject),
        (events("c", ".a", ""), Rejection::Subject),
        (events("c", "a", "g 1"), Rejection::GroupName),
        (events("c", MANAGEMENT_CHANNEL, ""), Rejection::EmptyChannel),
    ];
    for (subscribe, expected) in rows {
        assert_eq!(events_subscription(&subscribe), Err(expected), "{subscribe:?}");
    }
    for (kind, expected) in [
        (SubscribeType::Undefined, Err(Rejection::SubscribeType)),
        (SubscribeType::Events, Ok(false)),
        (SubscribeType::EventsStore, Ok(true)),
        (SubscribeType::Commands, Err(Rejection::SubscribeType)),
        (SubscribeType::Queries, Err(Rejection::SubscribeType)),
    ] {
        assert_eq!(wants_stored_events(&subscription(kind, "", "", "")), expected, "{kind:?}");
    }
    assert_eq!(
        requests_subscription(&subscription(SubscribeType::Commands, "c", "a.>", "g")),
        Ok(RequestKind::Command)
    );
    assert_eq!(requests_subscription(&subscription(SubscribeType::Queries, "c", "a", "")), Ok(RequestKind::Query));
    for (subscribe, expected) in [
        (subscription(SubscribeType::Events, "", "", ""), Rejection::SubscribeType),
        (subscription(SubscribeType::Queries, "", "", ""), Rejection::EmptyClientId),
        (subscription(SubscribeType::Queries, "c", "", ""), Rejection::EmptyChannel),
        (subscription(SubscribeType::Queries, "c", "a..b", ""), Rejection::Subject),
        (subscription(SubscribeType::Queries, "c", "a", "g 1"), Rejection::GroupName),
        (subscription(SubscribeType::Queries, "c", MANAGEMENT_CHANNEL, ""), Rejection::EmptyChannel),
    ] {
        assert_eq!(requests_subscription(&subscribe), Err(expected), "{subscribe:?}");
    }
}

#[test]
fn responses_report_their_first_fault() {
    let response_with = |client: &str, channel: &str, request: &str| Response {
        client_id: client.to_owned(),
        reply_channel: channel.to_owned(),
        request_id: request.to_owned(),
        ..Response::default()
    };
    let rows = [
        (response_with("", "", ""), Err(Rejection::EmptyClientId)),
        (response_with("c", "", ""), Err(Rejection::EmptyChannel)),
        (response_with("c", "a.", ""), Err(Rejection::ChannelEndsWithDot)),
        (response_with("c", "a b", ""), Err(Rejection::ChannelWhiteSpace)),
        (response_with("c", "a.*", ""), Err(Rejection::ChannelWildcard)),
        (response_with("c", "a", ""), Err(Rejection::EmptyRequestId)),
        (response_with("c", "_EVENTS_.x", "r"), Ok(())),
    ];
    for (sent, expected) in rows {
        assert_eq!(response(&sent), expected, "{sent:?}");
    }
}

#[test]
fn the_size_limit_includes_the_delivery_overhead() {
    assert!(is_deliverable(976, 2000) && !is_deliverable(977, 2000) && !is_deliverable(usize::MAX, 2000));
}

fn subscribe(start: i32, value: i64) -> Subscribe {
    Subscribe {
        subscribe_type_data: 2,
        client_id: "c-1_A".to_owned(),
        channel: "a".to_owned(),
        events_store_type_data: start,
        events_store_type_value: value,
        ..Subscribe::default()
    }
}

#[test]
fn stored_subscriptions_report_their_first_fault() {
    let long = "n".repeat(MAX_NAME_BYTES + 1);
    type Change = fn(&mut Subscribe);
    let mut wrong = Subscribe { events_store_type_data: 0, ..subscribe(0, 0) };
    wrong.client_id = String::new();
    wrong.channel = String::new();
    wrong.group = long.clone();
    let steps: [(Rejection, Change); 10] = [
        (Rejection::EmptyClientId, |wrong| wrong.client_id = "a.b".to_owned()),
        (Rejection::StoreClientId, |wrong| wrong.client_id = "a-b".to_owned()),
        (Rejection::EmptyChannel, |wrong| wrong.channel = "..a *.".to_owned()),
        (Rejection::ChannelEndsWithDot, |wrong| wrong.channel = "..a *".to_owned()),
        (Rejection::ChannelWhiteSpace, |wrong| wrong.channel = "..a*".to_owned()),
        (Rejection::ChannelWildcard, |wrong| wrong.channel = "..a".to_owned()),
        (Rejection::StartUndefined, |wrong| wrong.events_store_type_data = 4),
        (Rejection::StartSequence, |wrong| wrong.events_store_type_value = 1),
        (Rejection::StoreSubject, |wrong| wrong.channel = "a:b/c".to_owned()),
        (too_long(Rejection::GroupName), |wrong| wrong.group = "g:1".to_owned()),
    ];
    for (rejection, fix) in steps {
        assert_eq!(stored_events(&wrong, CompatibilityMode::Lenient), Err(rejection));
        fix(&mut wrong);
    }
    assert_eq!(stored_events(&wrong, CompatibilityMode::Lenient), Ok(Position::Sequence(1)));
    for (name, rejection) in
        [(long.as_str(), too_long(Rejection::EmptyChannel)), (MANAGEMENT_CHANNEL, Rejection::EmptyChannel)]
    {
        let wrong = Subscribe { channel: name.to_owned(), ..subscribe(1, 0) };
        assert_eq!(stored_events(&wrong, CompatibilityMode::Lenient), Err(rejection), "{name}");
    }
    let wrong = Subscribe { client_id: long, ..subscribe(1, 0) };
    assert_eq!(stored_events(&wrong, CompatibilityMode::Lenient), Err(too_long(Rejection::StoreClientId)));
}

#[test]
fn events_that_cannot_be_stored_are_rejected() {
    let event = |channel: &str| Event { channel: channel.to_owned(), body: vec![7; 100].into(), ..Event::default() };
    let long = "n".repeat(MAX_NAME_BYTES);
    for (channel, expected) in [
        ("a/b:c", Ok(())),
        (long.as_str(), Ok(())),
        (&format!("{long}n"), Err(too_long(Rejection::EmptyChannel))),
        ("a..b", Err(Rejection::PublishName)),
        (".a", Err(Rejection::PublishName)),
    ] {
        assert_eq!(storable_event(&event(channel), 1 << 20), expected, "{channel}");
    }
    assert_eq!(storable_event(&event("a"), 1_000), Err(Rejection::PayloadTooLarge));
}
