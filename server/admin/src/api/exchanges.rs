//! The exchanges of the AMQP port with their bindings, and the declarations of queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use kubemq_api::{
    Exchange, ExchangeBinding, ExchangeDeletionQuery, ExchangeDetails, ExchangeQuery, Page, QueueDeclaration,
};
use kubemq_broker::Kind;
use kubemq_gateway::Error;
use kubemq_management::inventory::Inventory;
use kubemq_policy::access::Action;
use kubemq_port_amqp::{Amqp, BindingInfo, DEFAULT_EXCHANGE, ExchangeDeclaration, ROOT_HOST, VirtualHost};
use kubemq_proto::amqp::Table;
use kubemq_status::traffic::ExchangeCounts;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::describe::api_kind;

/// The max number of bindings from a channel, and of those to it, that its details show.
const MAX_SHOWN_BINDINGS: usize = 1_000;

pub(super) fn routes() -> Routes {
    routes! {
        get "/exchanges" => list_exchanges,
        get "/exchanges/{name}" => get_exchange,
        delete "/exchanges/{name}" => delete_exchange,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct ExchangePath {
    /// The name of the exchange after the prefix of its virtual host, percent-encoded.
    name: String,
}

/// Lists the exchanges that the caller may see. A built-in one is listed once it has had a binding or a counted message.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/exchanges",
    tag = "exchanges",
    params(ExchangeQuery),
    security(("token" = ["view"])),
    responses((status = OK, body = Page<Exchange>)),
))]
async fn list_exchanges(call: Call, Query(query): Query<ExchangeQuery>) -> Result<Json<Page<Exchange>>, Problem> {
    let mut pager = Pager::<Arc<str>, _>::new(query.limit, query.cursor.as_deref())?;
    let view = ExchangesView::new(&call).await?;
    let search = query.search.unwrap_or_default().to_lowercase();

    let mut names: Vec<Arc<str>> = call
        .gateway
        .state()
        .read_local(|state| state.channels(Kind::Exchange).map(|exchange| Arc::clone(exchange.name())).collect());
    names.extend(view.counts.keys().filter(|name| built_in(&call, name).is_some()).map(|name| name.as_str().into()));
    names.sort_unstable();
    names.dedup();

    for name in names {
        if name.to_lowercase().contains(&search) && call.session.may_see(Kind::Exchange, &name) {
            pager.offer(Arc::clone(&name), name);
        }
    }

    let Page { items: names, next, total, .. } = pager.finish();
    let described = names.iter().filter_map(|name| view.describe(&call, name).transpose());
    let items = described.collect::<Result<_, _>>()?;
    let missing = call.node_names().of_all(&view.inventory.reports.missing);
    Ok(Json(Page { items, next, total, stale: view.inventory.is_stale, missing }))
}

/// Returns an exchange with its figures and bindings.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/exchanges/{name}",
    tag = "exchanges",
    params(ExchangePath),
    security(("token" = ["view"])),
    responses((status = OK, body = ExchangeDetails)),
))]
async fn get_exchange(
    call: Call,
    Path(ExchangePath { name }): Path<ExchangePath>,
) -> Result<Json<ExchangeDetails>, Problem> {
    if !call.session.may_see(Kind::Exchange, &name) {
        return Err(Error::AccessDenied.into());
    }

    let view = ExchangesView::new(&call).await?;
    let exchange = view.describe(&call, &name)?.ok_or_else(|| unknown(&name))?;

    let mut bindings = view.amqp.bindings_from(&name, MAX_SHOWN_BINDINGS)?;
    let incoming = view.amqp.bindings_to(Kind::Exchange, &name, MAX_SHOWN_BINDINGS)?;
    bindings.extend(incoming.into_iter().filter(|binding| *binding.source != *name));

    Ok(Json(ExchangeDetails {
        can_delete: !exchange.built_in && call.session.may(Kind::Exchange, &name, Action::Write),
        exchange,
        bindings: visible(&call, bindings),
        stale: view.inventory.is_stale,
        missing: call.node_names().of_all(&view.inventory.reports.missing),
    }))
}

/// Deletes an exchange with its bindings. Its queues keep their messages.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/exchanges/{name}",
    tag = "exchanges",
    params(ExchangePath, ExchangeDeletionQuery),
    security(("token" = ["write"])),
    responses((status = NO_CONTENT, description = "The exchange is deleted.")),
))]
async fn delete_exchange(
    call: Call,
    Path(ExchangePath { name }): Path<ExchangePath>,
    Query(query): Query<ExchangeDeletionQuery>,
) -> Result<StatusCode, Problem> {
    call.session.check("", Kind::Exchange, &name, Action::Write)?;
    call.require_leader().await?;
    if built_in(&call, &name).is_some() {
        return Err(Problem::conflict(format!("the exchange {name:?} is built in, so it cannot be deleted")));
    }

    let amqp = call.amqp()?;
    kubemq_management::state::catch_up(&call.gateway).await;
    amqp.exchange(&name)?.ok_or_else(|| unknown(&name))?;

    let host = host_of(&call, &name);
    let declared_name = host.name_of(&name);
    amqp.client(call.session.clone(), "", host)?.delete_exchange(&declared_name, query.if_unused).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns a queue's declaration if it has one, and the bindings to it that the caller may see.
pub(super) fn of_queue(call: &Call, queue: &str) -> Result<(Option<QueueDeclaration>, Vec<ExchangeBinding>), Problem> {
    let amqp = call.amqp()?;
    let declaration = amqp.queue_declaration(queue)?.map(|declared| QueueDeclaration {
        durable: declared.durable,
        exclusive: declared.exclusive,
        auto_delete: declared.auto_delete,
        arguments: object(&declared.arguments),
        defaults: object(&declared.defaults),
    });

    Ok((declaration, visible(call, amqp.bindings_to(Kind::Queue, queue, MAX_SHOWN_BINDINGS)?)))
}

/// The exchanges after this node has caught up, with the counters of all nodes.
struct ExchangesView {
    amqp: Amqp,
    inventory: Inventory,
    counts: BTreeMap<String, ExchangeCounts>,
}

impl ExchangesView {
    async fn new(call: &Call) -> Result<Self, Problem> {
        let inventory = call.management.reports.inventory(&call.session).await;

        let mut counts = BTreeMap::<String, ExchangeCounts>::new();
        for (name, of_node) in inventory.reports.nodes.values().flat_map(|report| &report.exchanges) {
            let sum = counts.entry(name.clone()).or_default();
            sum.published += of_node.published;
            sum.unroutable += of_node.unroutable;
        }
        Ok(Self { amqp: call.amqp()?, inventory, counts })
    }

    fn describe(&self, call: &Call, name: &str) -> Result<Option<Exchange>, Problem> {
        let predeclared = built_in(call, name);
        let is_built_in = predeclared.is_some();
        let stored = self.amqp.exchange(name)?.map(|exchange| exchange.declaration);
        let Some(declaration) = stored.or(predeclared) else { return Ok(None) };

        let counts = self.counts.get(name).copied().unwrap_or_default();
        let is_default = host_of(call, name).name_of(name) == DEFAULT_EXCHANGE;
        Ok(Some(Exchange {
            name: name.to_owned(),
            kind: String::from_utf8_lossy(&declaration.kind).into_owned(),
            durable: declaration.durable,
            auto_delete: declaration.auto_delete,
            internal: declaration.internal,
            built_in: is_built_in,
            arguments: object(&declaration.arguments),
            defaults: object(&declaration.defaults),
            binding_count: self.amqp.binding_count(name) as u64,
            published: (!is_default).then_some(counts.published),
            unroutable: counts.unroutable,
        }))
    }
}

/// Returns the virtual host with the longest prefix that a channel has.
fn host_of(call: &Call, channel: &str) -> VirtualHost {
    let hosts = call.shared.setup.virtual_hosts.iter().map(|name| VirtualHost::new(name));
    let owners = hosts.filter(|host| host.channel(&host.name_of(channel)) == channel);

    owners.max_by_key(|host| host.name().len()).unwrap_or_else(|| VirtualHost::new(ROOT_HOST))
}

fn built_in(call: &Call, channel: &str) -> Option<ExchangeDeclaration> {
    ExchangeDeclaration::built_in(&host_of(call, channel).name_of(channel))
}

fn visible(call: &Call, bindings: Vec<BindingInfo>) -> Vec<ExchangeBinding> {
    let may_see = |binding: &BindingInfo| {
        call.session.may_see(Kind::Exchange, &binding.source)
            && call.session.may_see(binding.destination_kind, &binding.destination)
    };
    let describe = |binding: BindingInfo| ExchangeBinding {
        source: binding.source.as_ref().to_owned(),
        destination_kind: api_kind(binding.destination_kind),
        destination: binding.destination.as_ref().to_owned(),
        routing_key: String::from_utf8_lossy(&binding.key).into_owned(),
        arguments: object(&binding.arguments),
    };

    let mut shown: Vec<_> = bindings.into_iter().filter(may_see).map(describe).collect();
    shown.sort_by_cached_key(|it| (it.source.clone(), it.destination.clone(), it.routing_key.clone()));
    shown
}

fn object(table: &Table) -> Map<String, Value> {
    if let Value::Object(object) = table.to_json() { object } else { Map::new() }
}

fn unknown(name: &str) -> Problem {
    Problem::not_found(format!(
        "there is no exchange {name:?}; use its listed name, which has its virtual host and escapes"
    ))
}
