//! Tests that need the gateway, maintenance and the replica together.

mod corruption;
mod delivery;
mod in_flight;
mod index;
mod retention;

use kubemq_formats::Message;
use kubemq_gateway::Error;
use kubemq_gateway::send::Receipt;

use super::Node;

/// Returns a message for the queue `q`.
fn message(body: &str) -> Message {
    Message { client: "c".to_owned(), channel: "q".to_owned(), body: body.to_owned().into(), ..Message::default() }
}

async fn send(node: &Node, message: Message) -> Result<Receipt, Error> {
    node.session().sender().send(message.into()).await.result
}
