//! Requests to the management node of Azure Service Bus or Event Hubs.

use fe2o3_amqp::session::SessionHandle;
use fe2o3_amqp::types::messaging::{ApplicationProperties, Body, Message, MessageId, Properties};
use fe2o3_amqp::types::primitives::{SimpleValue, Value};
use fe2o3_amqp::{Receiver, Sender};
use futures_util::FutureExt as _;
use kubemq_connectors::Failure;
use tokio_util::sync::CancellationToken;

use super::connection::{Connection, while_open, within_timeout};
use super::{errors, message};
use crate::chosen_by::ChosenBy;
use crate::cloud;

/// The links to a node. After a failure they may hold a late response, and must not be used again.
pub(crate) struct Management {
    sender: Sender,
    receiver: Receiver,
    reply_to: String,
    next_id: u64,
    closed: CancellationToken,
    _session: SessionHandle<()>,
}

/// A node's response.
pub(crate) struct Reply {
    pub(super) status: i64,
    description: String,
    body: serde_json::Value,
}

impl Reply {
    /// Returns the body of a successful response.
    pub(crate) fn into_body(self) -> Result<serde_json::Value, Failure> {
        match self.status {
            200..=299 => Ok(self.body),
            status => {
                let text = format!("status {status}: {}", cloud::excerpt(&self.description));
                Err(match status {
                    401 | 403 | 404 => Failure::setup(text).with_advice("check the entity's name and the key's rights"),
                    _ => Failure::unavailable(text),
                })
            }
        }
    }
}

impl Management {
    pub(crate) async fn attach(connection: &Connection, node: &str) -> Result<Self, Failure> {
        let attaching = async {
            let mut session = connection.session().await?;
            let reply_to = format!("kubemq-{}", cloud::random_id()?);
            let sender = Sender::attach(&mut session, format!("{reply_to}-requests"), node).await;
            let sender = sender.map_err(|error| errors::sender_attach(&error, ChosenBy::Binding))?;
            let builder = Receiver::builder().name(reply_to.clone()).source(node).target(reply_to.clone());
            let receiver = builder.auto_accept(true).attach(&mut session).await;
            let receiver = receiver.map_err(|error| errors::receiver_attach(&error))?;
            Ok(Self { sender, receiver, reply_to, next_id: 0, closed: connection.closed.clone(), _session: session })
        };
        within_timeout(attaching.boxed()).await
    }

    pub(crate) async fn request(&mut self, properties: &[(&str, &str)], body: Value) -> Result<Reply, Failure> {
        self.next_id += 1;
        let properties = properties.iter().map(|(name, value)| ((*name).to_owned(), SimpleValue::from(*value)));
        let request = Message::builder()
            .properties(Properties::builder().message_id(MessageId::Ulong(self.next_id)).reply_to(&self.reply_to))
            .application_properties(ApplicationProperties(properties.collect()))
            .value(body)
            .build();
        let exchanging = async {
            let outcome = self.sender.send(request).await.map_err(|error| errors::send(&error, ChosenBy::Binding))?;
            errors::outcome(outcome, ChosenBy::Binding)?;
            self.receiver.recv::<Body<Value>>().await.map_err(Failure::unavailable)
        };
        let exchanging = while_open(&self.closed, exchanging.boxed());
        let response = within_timeout(exchanging).await.map_err(Failure::unavailable)?.into_message();
        // The two services spell the names differently.
        let properties = message::application_json(&response);
        let either = |names: [&str; 2]| names.into_iter().find_map(|name| properties.get(name));
        let status = either(["statusCode", "status-code"]).and_then(serde_json::Value::as_i64);
        let description = either(["statusDescription", "status-description"]).and_then(serde_json::Value::as_str);
        Ok(Reply {
            status: status.ok_or_else(|| cloud::invalid_response("it has no status"))?,
            description: description.unwrap_or_default().to_owned(),
            body: response.body.try_as_value().map(message::to_json).unwrap_or_default(),
        })
    }
}
