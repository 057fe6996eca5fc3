//! Calls that a service would confirm although it drops or reorders their messages.

use kubemq_drivers::targets::aws::{events, sns, sqs};
use serde_json::json;

use super::{aws, aws_error, ok, serve};
use crate::clouds::{mapped, send_batch};
use crate::compliance::{connected, message};

#[tokio::test]
async fn event_for_a_missing_bus_is_not_sent() {
    let url = serve(|call| match call.header("x-amz-target") {
        "AWSEvents.ListEventBuses" if call.body.ends_with(br#""hidden"}"#) => {
            aws_error(400, "AccessDeniedException", "")
        }
        "AWSEvents.ListEventBuses" => ok(r#"{"EventBuses": [{"Name": "orders"}]}"#),
        _ => ok(r#"{"Entries": [{"EventId": "1"}]}"#),
    })
    .await;
    let send_to = async |bus: &str| {
        let metadata = json!({"source": "shop", "detail_type": "{channel}", "event_bus_name": bus});
        let target = connected(&events::KIND, &mapped(aws(&url, &[]), "send_event", &metadata)).await;
        target.execute(message("m", b"{}")).await
    };

    send_to("orders").await.unwrap();
    send_to("hidden").await.unwrap();

    let failure = send_to("order").await.unwrap_err();
    assert!(failure.is_setup() && failure.to_string().contains("`order` does not exist"), "{failure}");
}

#[tokio::test]
async fn fifo_batch_ends_before_a_group_occurs_again() {
    let url = serve(|call| {
        if call.header("x-amz-target").is_empty() {
            let entries: String = (0..3).map(|id| format!("<member><Id>{id}</Id></member>")).collect();
            return ok(&format!("<R><PublishBatchResult><Successful>{entries}</Successful></PublishBatchResult></R>"));
        }
        ok(r#"{"Successful": [{"Id": "0"}, {"Id": "1"}, {"Id": "2"}]}"#)
    })
    .await;
    let queue = |name: &str| aws(&url, &[("queue", &format!("{url}/1/{name}")), ("message_group_id", "{body}")]);
    let topic = json!({"topic": "arn:aws:sns:eu-west-1:1:orders.fifo", "message_group_id": "{body}"});

    for (kind, properties, expected) in [
        (&sqs::KIND, queue("orders"), 3),
        (&sqs::KIND, queue("orders.fifo"), 2),
        (&sns::KIND, mapped(aws(&url, &[]), "send_message", &topic), 2),
    ] {
        assert_eq!(send_batch(&*connected(kind, &properties).await, &["a", "b", "a"]).await, expected);
    }
}
