//! Guarantee: removing a team deletes what its preview showed and nothing else, and no binding creates a queue again.

use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::printed;
use serde_json::{Value, json};

use super::definitions::{ADMIN, assert_has, definitions, example, run_as};
use crate::security::users::{api_as, with_users};

const NO_BODY: &Value = &Value::Null;
/// The binding `busy` keeps one message going round, so it is at work when it is deleted.
const OTHERS: &str = "
bindings:
- name: busy
  source: {kind: kubemq.queue, properties: {channel: shop.a, resend: shop.a}}
  target: {kind: kubemq.queue, properties: {channel: shop.b}}
  properties: {rate_per_seconds: 20}
- name: spanning
  source: {kind: kubemq.queue, properties: {channel: shopping.out}}
  target: {kind: kubemq.queue, properties: {channel: shop.orders}}
quotas:
- {name: both, channels: [shop.>, shopping.>]}
users:
- name: shared
  groups: [shop]
  grants:
  - {kind: queues, pattern: shop.orders, rights: [send]}
  - {kind: queues, pattern: shopping.>, rights: [read]}
";

#[tokio::test]
async fn a_team_is_removed_while_its_binding_works() {
    let cluster = Cluster::start_with(&with_users()).await;
    let server = &cluster.nodes[1];
    let api = api_as(server, ADMIN);
    let teams = async |line: &str, input: &str, code: i32| printed(&run_as(server, ADMIN, line, input).await, code);
    definitions(server, "apply -", example(), 0).await;
    definitions(server, "apply -", OTHERS, 0).await;
    for channel in ["queues/shop", "queues/shop.a", "queues/shopping.carts", "events_store/shop.log"] {
        api.ok("POST", &format!("/channels/{channel}/messages"), &json!({"body": "x"})).await;
    }
    api.get_when("/channels/queues/shop.b", |queue| queue["ready"].as_u64() > Some(1)).await;

    let blocked = teams("teams remove shop --yes", "", 1).await;
    assert_has(&blocked, &["events_store/shop.log (1 message", "obstacle: the binding spanning uses shop.orders"]);
    let plan = api.get("/teams/shop.").await["plan"].as_str().unwrap().to_owned();
    let confirmed = format!("/teams/shop.?plan={plan}");
    assert_eq!(api.problem("DELETE", &confirmed, NO_BODY).await.0, 409);

    // A channel of the same name is another channel.
    api.ok("DELETE", "/bindings/spanning", NO_BODY).await;
    api.ok("DELETE", "/channels/events_store/shop.log", NO_BODY).await;
    api.ok("POST", "/channels/events_store/shop.log/messages", &json!({"body": "unseen"})).await;
    assert_eq!(api.problem("DELETE", &confirmed, NO_BODY).await.0, 412);
    assert_has(&teams("teams remove shop.", "", 1).await, &["canceled"]);

    let removed = teams("teams remove shop.", "y\n", 0).await;
    assert_has(&removed, &["- user orders", "~ user shared", "kept: the channel queues/shop ", "kept: the quota both"]);

    let channels = api.get("/channels?search=shop&sort=messages").await;
    let with_messages = channels["items"].as_array().unwrap().iter().filter(|it| it["totals"]["sent"] != 0);
    assert_eq!(with_messages.map(|it| &it["name"]).collect::<Vec<_>>(), ["shop", "shopping.carts"]);
    let left = "quotas: [{name: both, channels: [shop.>, shopping.>]}]
users: [{name: shared, grants: [{kind: queues, pattern: shopping.>, rights: [read]}]}]";
    definitions(&cluster.nodes[2], "diff -", left, 0).await;
}
