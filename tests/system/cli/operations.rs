//! The commands of an operator: applying bindings, and watching the broker.

use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::shell::{lines, run};
use kubemq_tests::{Server, connected};
use serde_json::Value;

pub(super) fn column(output: &std::process::Output, pointer: &str) -> Vec<Value> {
    printed(output, 0);
    lines(output).iter().map(|line| line.pointer(pointer).cloned().unwrap_or_default()).collect()
}

#[tokio::test]
async fn bindings_are_applied_all_or_none_and_deleted() {
    let server = Server::start().await;
    let file = |second: &str| {
        let binding = |name: &str, channel: &str| {
            format!(
                "- {{name: {name}, source: {{kind: queue, properties: {{channel: '{channel}'}}}}, target: {{kind: echo}}}}\n"
            )
        };
        format!("bindings:\n{}{}", binding("a", "one"), binding("b", second))
    };
    let apply = async |flags: &[&str], second| {
        run(&server, &[&["bindings", "apply", "-"], flags].concat(), &file(second)).await
    };
    let rejected = printed(&apply(&[], "env:HOME").await, 1);
    assert!(rejected.contains("binding b: `spec/source/properties/channel`"), "{rejected}");
    assert_eq!(column(&apply(&["--dry-run"], "two").await, "/change"), ["created", "created"]);
    assert_eq!(column(&apply(&[], "two").await, "/change"), ["created", "created"]);
    assert_eq!(column(&apply(&[], "three").await, "/change"), ["unchanged", "changed"]);
    let shown = run(&server, &["bindings", "show", "b"], "").await;
    assert_eq!(column(&shown, "/spec/source/properties/channel"), ["three"]);
    assert_eq!(column(&run(&server, &["bindings", "pause", "b"], "").await, "/paused"), [true]);

    printed(&run(&server, &["bindings", "delete", "a", "none", "--yes"], "").await, 1);
    let deleted = run(&server, &["bindings", "delete", "a", "b", "--yes"], "").await;
    assert_eq!(column(&deleted, "/deleted"), ["a", "b"]);
    assert!(printed(&deleted, 0).contains("This will delete 2 bindings"));
}

#[tokio::test]
async fn top_shows_the_largest_backlog_first() {
    let (server, client) = connected().await;
    client.fill("a", ["1"]).await;
    client.fill("b", ["1", "2"]).await;
    let views = run(&server, &["top", "--count", "2", "--interval", "0.1"], "").await;
    assert_eq!(column(&views, "/channels/0/name"), ["b", "b"]);
    assert_eq!(column(&views, "/channels/0/sentPerSecond"), [0.0, 0.0]);
    let table = server.manage(&["top", "--interval", "0.1", "--search", "a"]).await;
    assert!(table.contains("Backlog: 3 ready") && table.contains("\na  ") && !table.contains("\nb  "), "{table}");
}

#[tokio::test]
async fn text_from_messages_cannot_control_the_terminal() {
    let (server, client) = connected().await;
    let (controls, channel) = (['\u{1b}', '\u{9b}', '\u{7}', '\u{202e}'], "q\u{202e}");
    client.fill(channel, ["\"\u{9b}2J\"", "\u{1b}]0;title\u{7}"]).await;
    let address = server.grpc();
    for line in [&["queues", "list"][..], &["queues", "peek", channel, "-m", "2"], &["top", "--interval", "0.1"]] {
        for format in ["table", "json"] {
            let text = printed(&kubemq(&[line, &["--address", &address, "--output", format]].concat()).await, 0);
            assert!(text.contains("q\\u202e") && !text.contains(controls), "{line:?}: {text:?}");
        }
    }
}
