//! Every operation of a session checks its own permission.

use std::future::poll_fn;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_formats::{Dequeued, Enqueue, Message, Policy, Request, RequestKind, Response, Subscriber};
use kubemq_policy::access;
use kubemq_policy::access::{Access, Matching};
use kubemq_proto::subscribe::Position;
use kubemq_storage::fs::MemoryDisk;

use super::*;
use crate::receive::Take;
use crate::testing::{TestNode as Node, start};

const POLICY: &str = r#"[
    {"ClientID": "reader", "Channel": "q", "Queues": true, "Read": true},
    {"ClientID": "writer", "Channel": "q", "Queues": true, "Write": true}
]"#;

fn session_of(node: &Node, identity: Identity) -> Session {
    let access = Access::with_policy(access::Policy::parse(POLICY, Matching::Whole).unwrap());
    node.gateway().session(Caller { identity, access, ..Caller::default() })
}

fn message(client: &str, channel: &str) -> Message {
    Message { client: client.to_owned(), channel: channel.to_owned(), body: "x".into(), ..Message::default() }
}

fn take_one(session: &Session) -> Take {
    Take::new("q", 1, session.after(Duration::from_secs(30)))
}

/// Returns a node with one message in the queue `q`, and the sessions of its reader and its writer.
async fn node_with_a_message() -> (Node, Session, Session) {
    let node = start(&MemoryDisk::default()).await;
    let reader = session_of(&node, Identity::of("reader"));
    let writer = session_of(&node, Identity::of("writer"));
    writer.sender().send(message("writer", "q").into()).await.result.unwrap();
    (node, reader, writer)
}

#[tokio::test(flavor = "multi_thread")]
async fn take_needs_read_permission() {
    let (node, reader, writer) = node_with_a_message().await;
    for denied in [&writer, &session_of(&node, Identity::default())] {
        assert_eq!(denied.receiver().take(take_one(denied)).await.err(), Some(Error::AccessDenied));
    }
    let messages: Vec<Dequeued> = reader.receiver().take(take_one(&reader)).await.unwrap().messages().unwrap();
    assert_eq!((messages.len(), messages[0].receive_count), (1, 1));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peek_needs_read_permission() {
    let (node, reader, writer) = node_with_a_message().await;
    assert_eq!(writer.receiver().peek(take_one(&writer)).await.err(), Some(Error::AccessDenied));
    assert_eq!(reader.receiver().peek(take_one(&reader)).await.unwrap().deliveries.len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_needs_write_permission() {
    let (node, reader, writer) = node_with_a_message().await;
    assert_eq!(reader.receiver().purge("", "q").await, Err(Error::AccessDenied));
    assert_eq!(reader.receiver().purge("writer", "q").await, Err(Error::AccessDenied));
    assert_eq!(writer.receiver().purge("", "q").await, Ok(1));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_other_operation_is_denied_without_permission() {
    let (node, reader, writer) = node_with_a_message().await;
    let denied = Some(Error::AccessDenied);
    assert_eq!(writer.receiver().consumer(String::new(), "q".to_owned()).err(), denied);
    assert_eq!(reader.settler().destination("", "q").err(), denied);

    let sent = || message("reader", "q");
    let request = || Request { message: sent(), timeout: Duration::from_secs(1), ..Request::default() };
    assert_eq!(reader.sender().send(sent().into()).await.result.err(), denied);
    assert_eq!(reader.events().send_event(sent()).await.err(), denied);
    assert_eq!(reader.events().store_event(sent()).await.err(), denied);
    assert_eq!(reader.requests().request(request()).await.err(), denied);
    let relay = reader.sender().relay();
    assert_eq!(relay.send(sent().into()).await.err(), denied);
    assert_eq!(relay.send_event(sent()).await.err(), denied);
    assert_eq!(relay.store_event(sent()).await.err(), denied);
    assert_eq!(relay.request(request()).await.err(), denied);

    let subscriber = Subscriber { client: "reader".to_owned(), channel: "q".to_owned(), group: String::new() };
    assert_eq!(reader.events().subscribe_events(&subscriber).await.err(), denied);
    assert_eq!(reader.stored_events().subscribe_stored(&subscriber, Position::First).await.err(), denied);
    assert_eq!(reader.requests().subscribe_requests(RequestKind::Query, &subscriber).await.err(), denied);

    assert_eq!(reader.channel_admin().create_channel("", Kind::Queue, "q").await.err(), denied);
    assert_eq!(reader.channel_admin().delete_channel("", Kind::Queue, "q").await.err(), denied);
    let other = session_of(&node, Identity::of("other"));
    assert!(other.channel_admin().channels("", Kind::Queue, |_| true).await.unwrap().stored.is_empty());
    assert!(other.channel_admin().queues(None).await.unwrap().is_empty());
    assert_eq!(reader.channel_admin().queues(None).await.unwrap().len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_relay_may_send_under_another_client_id() {
    let (node, reader, writer) = node_with_a_message().await;
    let forwarded = || Enqueue::from(message("origin", "q"));
    writer.sender().send(forwarded()).await.result.unwrap();
    writer.sender().relay().send(forwarded()).await.unwrap().result.unwrap();

    let take = Take::new("q", 3, reader.after(Duration::from_secs(30)));
    let messages: Vec<Dequeued> = reader.receiver().take(take).await.unwrap().messages().unwrap();
    assert_eq!(
        messages.iter().map(|it| it.message.client.as_str()).collect::<Vec<_>>(),
        ["writer", "writer", "origin"]
    );

    let policy = Some(Policy { dead_letter_queue: "dead".to_owned(), ..Policy::default() });
    assert_eq!(writer.sender().relay().send(Enqueue { policy, ..forwarded() }).await, Err(Error::AccessDenied));
    node.stop().await;
}

fn policy_for(client: &str) -> access::Policy {
    let kinds = r#""Queues": true, "Events": true, "EventsStore": true, "Queries": true"#;
    let text = format!(r#"[{{"ClientID": "{client}", "Channel": "q", {kinds}, "Read": true, "Write": true}}]"#);
    access::Policy::parse(&text, Matching::Whole).unwrap()
}

fn query(client: &str) -> Request {
    let timeout = Duration::from_secs(3600);
    Request { kind: RequestKind::Query, message: message(client, "q"), timeout, ..Request::default() }
}

/// Starts everything that can wait for the client `c`, calls `meanwhile`, and returns the error that ends each wait.
async fn errors_of_all_waits(session: &Session, meanwhile: impl Future<Output = ()>) -> [Option<Error>; 6] {
    let subscriber = Subscriber { client: "c".to_owned(), channel: "q".to_owned(), group: String::new() };
    let consumer = session.receiver().consumer("c".to_owned(), "q".to_owned()).unwrap();
    let fetch = consumer.fetch(1, session.after(Duration::from_secs(3600)));
    let mut stored = session.stored_events().subscribe_stored(&subscriber, Position::New).await.unwrap();
    let mut events = session.events().subscribe_events(&subscriber).await.unwrap();
    let mut queries = session.requests().subscribe_requests(RequestKind::Query, &subscriber).await.unwrap();
    let all = Box::pin(async {
        tokio::join!(
            biased;
            async { consumer.take(fetch).await.err() },
            async { consumer.peek::<Dequeued>(fetch).await.err() },
            async { session.requests().request(query("c")).await.err() },
            async { poll_fn(|cx| stored.poll_next(cx)).await.err() },
            async { poll_fn(|cx| events.poll_next(cx)).await.err() },
            async {
                poll_fn(|cx| queries.poll_next(cx)).await.ok();
                poll_fn(|cx| queries.poll_next(cx)).await.err()
            },
            meanwhile,
        )
    });
    let (take, peek, request, stored, events, queries, ()) =
        session.runtime().clock.timeout(Duration::from_secs(60), all).await.unwrap();
    [take, peek, request, stored, events, queries]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_wait_ends_when_a_new_policy_denies_it() {
    let node = start(&MemoryDisk::default()).await;
    let access = Access::with_policy(policy_for("c"));
    let session = node.gateway().session(Caller { access: access.clone(), ..Caller::default() });
    let revoke = async {
        access.replace(policy_for("c|d"));
        tokio::task::yield_now().await;
        access.replace(policy_for("d"));
    };
    assert_eq!(errors_of_all_waits(&session, revoke).await, [const { Some(Error::AccessDenied) }; 6]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_wait_ends_when_the_credentials_expire() {
    let node = start(&MemoryDisk::default()).await;
    node.ready().await;
    let credentials_expire_at = Some(node.session().after(Duration::from_secs(3)));
    let session = node.gateway().session(Caller { credentials_expire_at, ..Caller::default() });
    assert_eq!(errors_of_all_waits(&session, async {}).await, [const { Some(Error::CredentialsExpired) }; 6]);
    assert_eq!(session.events().send_event(message("c", "q")).await.err(), Some(Error::CredentialsExpired));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_not_delivered_after_the_permission_has_ended() {
    let node = start(&MemoryDisk::default()).await;
    let access = Access::with_policy(policy_for("c"));
    let session = node.gateway().session(Caller { access: access.clone(), ..Caller::default() });
    let subscriber = Subscriber { client: "c".to_owned(), channel: "q".to_owned(), group: String::new() };
    let mut stored = session.stored_events().subscribe_stored(&subscriber, Position::New).await.unwrap();
    let consumer = session.receiver().consumer("c".to_owned(), "q".to_owned()).unwrap();
    for _ in 0..2 {
        session.events().store_event(message("c", "q")).await.unwrap().result.unwrap();
    }
    session.sender().send(message("c", "q").into()).await.result.unwrap();
    access.replace(policy_for("c|d"));
    assert!(poll_fn(|cx| stored.poll_next(cx)).await.is_ok(), "this policy still allows it");
    access.replace(policy_for("d"));
    assert_eq!(poll_fn(|cx| stored.poll_next(cx)).await.err(), Some(Error::AccessDenied));
    assert_eq!(consumer.take(consumer.fetch(1, session.after(Duration::ZERO))).await.err(), Some(Error::AccessDenied));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_reader_of_the_channel_may_respond() {
    let node = start(&MemoryDisk::default()).await;
    let session = |client: &str| {
        let access = Access::with_policy(policy_for("c"));
        node.gateway().session(Caller { identity: Identity::of(client), access, ..Caller::default() })
    };
    let own = session("c");
    let subscriber = Subscriber { client: "c".into(), channel: "q".into(), group: String::new() };
    let mut queries = own.requests().subscribe_requests(RequestKind::Query, &subscriber).await.unwrap();
    let responding = async {
        let request = poll_fn(|cx| queries.poll_next(cx)).await.unwrap().into_request().unwrap();
        let respond = async |client: &str, token: &str| {
            let message = Message { id: request.message.id.clone(), ..message(client, token) };
            session(client).requests().respond(Response { message, ..Response::default() }).await
        };
        assert_eq!(respond("other", &request.reply_to).await, Err(Error::AccessDenied));
        // Without the channel, the token belongs to no request.
        assert_eq!(respond("other", request.reply_to.split('-').next().unwrap()).await, Ok(()));
        assert_eq!(respond("c", &request.reply_to).await, Ok(()));
    };
    let relay = own.sender().relay();
    let (response, ()) = Box::pin(async { tokio::join!(relay.request(query("origin")), responding) }).await;
    assert_eq!(response.unwrap().message.client, "c");
    node.stop().await;
}
