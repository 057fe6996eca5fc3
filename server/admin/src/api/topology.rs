//! Declares exchanges, queues and bindings without an AMQP connection, as an import does.

use kubemq_api::{
    ChannelKind, DryRunQuery, Topology, TopologyBinding, TopologyExchange, TopologyQueue, TopologyResult,
    TopologyResults,
};
use kubemq_port_amqp::{
    Amqp, BindingDeclaration, Client, Code, Exception, ExchangeDeclaration, Planned, QueueDeclaration, ROOT_HOST,
    VirtualHost,
};
use kubemq_proto::amqp::Table;
use serde_json::{Map, Value};

use super::extract::{Json, Query};
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::broker_kind;

pub(super) fn routes() -> Routes {
    routes! {
        post "/topology" => declare_topology,
    }
}

/// Declares exchanges, then queues, then bindings. What exists is never changed, and a rejected item stops no other.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/topology",
    tag = "exchanges",
    params(DryRunQuery),
    request_body(content = Topology, example = json!({
        "virtualHost": "/",
        "exchanges": [{"name": "events", "type": "topic", "durable": true}],
        "queues": [{"name": "billing", "durable": true}],
        "bindings": [{"source": "events", "destination": "billing", "routingKey": "order.*"}],
    })),
    security(("token" = ["admin"])),
    responses((status = OK, body = TopologyResults)),
))]
async fn declare_topology(
    call: Call,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(topology): Json<Topology>,
) -> Result<Json<TopologyResults>, Problem> {
    call.session.require_admin()?;
    let name = &topology.virtual_host;
    if name != ROOT_HOST && !call.shared.setup.virtual_hosts.contains(name) {
        let detail = "this node does not have it; add it to `amqp.virtualHosts`, and switch `amqp.enable` on";
        return Err(Problem::invalid("/virtualHost", detail));
    }
    call.require_leader().await?;

    let amqp = call.amqp()?;
    let host = VirtualHost::new(name);
    let client = amqp.client(call.session.clone(), "", host.clone())?;
    let mut import = Import { amqp, host, client, planned: dry_run.then(Planned::default) };

    let mut results = TopologyResults::default();
    for exchange in topology.exchanges {
        results.exchanges.push(result(Box::pin(import.exchange(exchange)).await)?);
    }
    for queue in topology.queues {
        results.queues.push(result(Box::pin(import.queue(queue)).await)?);
    }
    for binding in topology.bindings {
        results.bindings.push(result(Box::pin(import.binding(binding)).await)?);
    }
    Ok(Json(results))
}

/// Why an item was not declared.
enum ItemError {
    /// The item is at fault.
    Rejected(String),
    /// The broker is, so the request ends.
    Failed(Problem),
}

impl From<Exception> for ItemError {
    fn from(error: Exception) -> Self {
        match error.code {
            Code::ConnectionForced | Code::InternalError => Self::Failed(error.into()),
            _ => Self::Rejected(error.reason),
        }
    }
}

fn result(created: Result<bool, ItemError>) -> Result<TopologyResult, Problem> {
    match created {
        Ok(created) => Ok(TopologyResult { created, error: None }),
        Err(ItemError::Rejected(reason)) => Ok(TopologyResult { created: false, error: Some(reason) }),
        Err(ItemError::Failed(problem)) => Err(problem),
    }
}

/// Each method returns whether its item is new.
struct Import {
    amqp: Amqp,
    host: VirtualHost,
    client: Client,
    /// In a dry run, what the request would have created so far.
    planned: Option<Planned>,
}

impl Import {
    async fn exchange(&mut self, exchange: TopologyExchange) -> Result<bool, ItemError> {
        let name = exchange.name.as_bytes();
        let declaration = ExchangeDeclaration {
            kind: exchange.kind.into(),
            durable: exchange.durable,
            auto_delete: exchange.auto_delete,
            internal: exchange.internal,
            arguments: table(&exchange.arguments)?,
            defaults: table(&exchange.defaults)?,
        };

        if self.client.check_exchange(name, &declaration).await? {
            let stored = self.amqp.exchange(&self.host.channel(name))?.map(|it| it.declaration.defaults);
            return compare_defaults(&declaration.defaults, &stored.unwrap_or_default()).map(|()| false);
        }

        match &mut self.planned {
            Some(planned) => drop(planned.exchanges.insert(exchange.name.into(), declaration)),
            None => self.client.declare_exchange(name, &declaration).await?,
        }
        Ok(true)
    }

    async fn queue(&mut self, queue: TopologyQueue) -> Result<bool, ItemError> {
        let name = queue.name.as_bytes();
        let declaration = QueueDeclaration {
            durable: queue.durable,
            exclusive: false,
            auto_delete: queue.auto_delete,
            arguments: table(&queue.arguments)?,
            defaults: table(&queue.defaults)?,
        };

        if self.client.check_queue(name, &declaration).await? {
            let stored = self.amqp.queue_declaration(&self.host.channel(name))?.map(|it| it.defaults);
            return compare_defaults(&declaration.defaults, &stored.unwrap_or_default()).map(|()| false);
        }

        match &mut self.planned {
            Some(planned) => drop(planned.queues.insert(queue.name.into())),
            None => self.client.declare_queue(name, &declaration).await?,
        }
        Ok(true)
    }

    async fn binding(&self, binding: TopologyBinding) -> Result<bool, ItemError> {
        if !matches!(binding.destination_kind, ChannelKind::Queues | ChannelKind::Exchanges) {
            return Err(ItemError::Rejected("its destination must be a queue or an exchange".to_owned()));
        }
        let declaration = BindingDeclaration {
            source: binding.source.into(),
            destination_kind: broker_kind(binding.destination_kind),
            destination: binding.destination.into(),
            key: binding.routing_key.into(),
            arguments: table(&binding.arguments)?,
        };

        let nothing = Planned::default();
        let exists = self.client.check_binding(&declaration, self.planned.as_ref().unwrap_or(&nothing)).await?;
        if !exists && self.planned.is_none() {
            self.client.bind(&declaration).await?;
        }
        Ok(!exists)
    }
}

/// A declaration does not compare defaults, so without this check a policy would be lost unnoticed.
fn compare_defaults(requested: &Table, stored: &Table) -> Result<(), ItemError> {
    let requested = requested.to_json();
    let stored = stored.to_json();
    if requested == stored {
        return Ok(());
    }

    Err(ItemError::Rejected(format!("it exists with the defaults {stored} instead of {requested}; delete it first")))
}

fn table(object: &Map<String, Value>) -> Result<Table, ItemError> {
    Table::from_json(object).map_err(|error| ItemError::Rejected(format!("its arguments are invalid: {error}")))
}
