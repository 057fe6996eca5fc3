//! The clients that are connected to any node.

use kubemq_api::{Client, ClientChannel, ClientDisconnect, ClientDisconnected, ClientQuery, Page};
use kubemq_formats::names::full_client_name;
use kubemq_management::clients;
use kubemq_status::report::{ClientReport, ThrottledClient};

use super::extract::{Json, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem, throttling};
use crate::describe::api_kind;

pub(super) fn routes() -> Routes {
    routes! {
        get "/clients" => list_clients,
        post "/clients/disconnect" => disconnect_client,
    }
}

/// Lists the connected clients that have sent or are receiving, by client id.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/clients",
    tag = "cluster",
    params(ClientQuery),
    security(("token" = ["admin"])),
    responses((status = OK, body = Page<Client>)),
))]
async fn list_clients(call: Call, Query(query): Query<ClientQuery>) -> Result<Json<Page<Client>>, Problem> {
    let reports = call.management.reports.clients(&call.session).await?;
    let names = call.node_names();
    let mut pager = Pager::<(String, u64, usize), Client>::new(query.limit, query.cursor.as_deref())?;
    let search = query.search.unwrap_or_default().to_lowercase();
    for (node, report) in &reports.nodes {
        for (number, client) in report.clients.iter().enumerate() {
            let user = query.previous_password_of.as_ref();
            if user.is_some_and(|user| client.client != *user || !client.uses_previous_password) {
                continue;
            }

            let client = describe(client, &report.throttled, names.of(*node));
            let channels = client.channels.iter().map(|channel| &channel.name);
            if [&client.client_id, &client.address]
                .into_iter()
                .chain(channels)
                .any(|text| text.to_lowercase().contains(&search))
            {
                pager.offer((client.client_id.clone(), *node, number), client);
            }
        }
    }
    Ok(Json(Page { missing: names.of_all(&reports.missing), ..pager.finish() }))
}

/// Closes a client's connections to the client ports of every node, and releases its messages. It may connect again.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/clients/disconnect",
    tag = "cluster",
    request_body(content = ClientDisconnect, example = json!({"clientId": "reader"})),
    security(("token" = ["admin"])),
    responses((status = OK, body = ClientDisconnected)),
))]
async fn disconnect_client(
    call: Call,
    Json(request): Json<ClientDisconnect>,
) -> Result<Json<ClientDisconnected>, Problem> {
    let disconnected = clients::disconnect(&call.session, &request.client_id).await?;

    Ok(Json(ClientDisconnected {
        connections: disconnected.connections as u64,
        unreachable_nodes: call.node_names().of_all(&disconnected.unreachable_nodes),
    }))
}

fn describe(client: &ClientReport, throttled: &[ThrottledClient], node: String) -> Client {
    let mut channels: Vec<ClientChannel> = (client.channels.iter())
        .map(|used| ClientChannel {
            kind: api_kind(used.kind),
            name: used.name.clone(),
            sends: used.sends,
            receives: used.receives,
        })
        .collect();
    channels.sort_by(|one, other| (&one.name, one.kind).cmp(&(&other.name, other.kind)));
    let throttled = throttled.iter().filter(|throttled| throttled.client == client.client);
    Client {
        client_id: full_client_name(&client.client, &client.client_id),
        name: client.client.clone(),
        uses_previous_password: client.uses_previous_password,
        throttled: throttled.map(|throttled| throttling::describe(throttled, node.clone())).collect(),
        node,
        address: client.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
        channels,
        in_flight: client.channels.iter().map(|used| used.in_flight).sum(),
    }
}
