use kubemq_policy::access::{Access, Matching, Policy};
use kubemq_policy::routing::Routing;
use kubemq_storage::fs::MemoryDisk;

use super::*;
use crate::testing::{Options, TestNode as Node, options, start_with};
use crate::{Caller, Session};

async fn start(options: Options) -> Node {
    start_with(Options { routing: Routing::enabled(None), ..options }, &MemoryDisk::default()).await
}

fn message(route: &str, bytes: usize) -> Enqueue {
    Message { client: "c".into(), channel: route.into(), body: vec![7; bytes].into(), ..Message::default() }.into()
}

async fn errors(session: &Session, messages: Vec<Enqueue>) -> Vec<Option<Error>> {
    session.sender().send_all_routed(messages).await.into_iter().map(|published| published.result.err()).collect()
}

fn waiting(node: &Node, queue: &str) -> u64 {
    node.gateway().state().read_local(|state| state.channel(Kind::Queue, queue).map_or(0, |queue| queue.waiting()))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_destination_needs_its_own_permission() {
    let node = start(options()).await;
    let policy = r#"[{"ClientID": "c", "Channel": "a|b|a;x", "Queues": true, "Write": true}]"#;
    let access = Access::with_policy(Policy::parse(policy, Matching::Whole).unwrap());
    let session = node.gateway().session(Caller { access, ..Caller::default() });
    let denied = ["a;x", "a;events:a", "a;events_store:a"].map(|route| message(route, 1));
    assert_eq!(errors(&session, denied.into()).await, vec![Some(Error::AccessDenied); 3]);
    assert_eq!(errors(&session, vec![message("a;b", 1)]).await, [None]);
    assert_eq!(["a", "b", "x"].map(|queue| waiting(&node, queue)), [1, 1, 0]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copies_of_a_message_are_never_split_between_entries() {
    let node = start(options()).await;
    // The first batch exceeds the operation limit in the middle of a message, and the second the byte limit.
    for (count, bytes) in [(400, 1), (3, 1 << 20)] {
        let messages = vec![message("a;b", bytes); count];
        assert_eq!(errors(&node.session(), messages).await, vec![None; count]);
    }
    assert_eq!(["a", "b"].map(|queue| waiting(&node, queue)), [403, 403]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_for_copies_is_bounded() {
    let node = start(options()).await;
    let session = node.session();
    let too_large = vec![message("a;b;c", MAX_COPY_BYTES / 2)];
    assert_eq!(errors(&session, too_large).await, [Some(RouteError::TooLarge.into())]);
    let others = Arc::clone(&node.gateway().0.sending.copy_memory);
    let others = others.try_acquire_many_owned(u32::try_from(MAX_STAGED_COPY_BYTES - 3_000).unwrap()).unwrap();
    for _ in 0..2 {
        let messages = vec![message("a;b", 2_000), message("a;b", 2_000), message("a", 2_000)];
        assert_eq!(errors(&session, messages).await, [None, Some(RouteError::Overloaded.into()), None]);
    }
    drop(others);
    node.stop().await;
}
