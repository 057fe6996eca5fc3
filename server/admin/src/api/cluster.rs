//! The members of the cluster, and changes to it.

use std::time::Duration;

use axum::http::StatusCode;
use kubemq_api::{Cluster, ClusterChange, Member};
use kubemq_management::hold;
use kubemq_management::inventory::Reports;
use kubemq_peers::{AddMember, Added, ClusterStatus, ControlRequest, MemberStatus, RemoveMember, TransferLeadership};
use serde::Deserialize;

use super::extract::{Json, Path};
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::access;
use crate::cluster::{STANDALONE, execute_audited};

/// The `health` of a member without a problem.
pub(super) const HEALTHY: &str = "healthy";
/// How long the leader may take to probe the members. A member that hangs makes it wait for a longer timeout.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);

pub(super) fn routes() -> Routes {
    routes! {
        get "/cluster" => get_cluster,
        post "/cluster/{change}" => change_cluster,
    }
}

/// Returns the members and their health.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/cluster",
    tag = "cluster",
    security(("token" = ["view"])),
    responses((status = OK, body = Cluster)),
))]
async fn get_cluster(call: Call) -> Json<Cluster> {
    let (inventory, status) = tokio::join!(call.management.reports.inventory(&call.session), probe(&call));
    Json(describe(&call, status, &inventory.reports, inventory.is_stale))
}

/// Returns the leader's view of the cluster, unless the node is standalone or that takes too long.
pub(super) async fn probe(call: &Call) -> Option<ClusterStatus> {
    let members = call.shared.handles.members.get()?;
    call.gateway.runtime().clock.timeout(members.stretch(STATUS_TIMEOUT), Box::pin(members.status())).await.ok()
}

/// Describes the cluster. Without a `status` it goes by this node's log and by which nodes reported.
pub(super) fn describe(call: &Call, status: Option<ClusterStatus>, reports: &Reports, is_stale: bool) -> Cluster {
    let membership = call.shared.handles.members.get();
    let catalog = call.gateway.catalog();
    let is_leader_unknown = is_stale && status.is_none();
    let status = status.unwrap_or_else(|| local_status(call, reports));
    let member = |member: MemberStatus| {
        let report = member.node.parse().ok().and_then(|node| reports.nodes.get(&node));
        Member {
            name: member.name,
            id: member.node,
            address: member.address,
            // A node that is cut off remembers its last leader.
            role: if is_leader_unknown && member.role == "leader" { "follower".to_owned() } else { member.role },
            lag: member.behind,
            version: report.map(|report| report.version.clone()),
            disk_free: report.and_then(|report| report.disk_free),
            health: member.problem.unwrap_or_else(|| HEALTHY.to_owned()),
        }
    };
    let mut members: Vec<Member> = status.members.into_iter().map(member).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    let differences = membership.map(|members| members.membership().differences()).unwrap_or_default();
    Cluster {
        id: catalog.cluster_id(),
        standalone: membership.is_none(),
        leader: members.iter().find(|member| member.role == "leader").map(|leader| leader.name.clone()),
        tolerated_failures: status.tolerated_failures.unwrap_or(0) as u64,
        on_hold: catalog.is_on_hold(),
        members,
        differences: differences.iter().map(ToString::to_string).collect(),
        stale: is_stale || status.problem.is_some(),
    }
}

fn local_status(call: &Call, reports: &Reports) -> ClusterStatus {
    let raft = call.gateway.status().raft();
    let names = call.node_names();
    let health = call.gateway.status().health();
    let problem_of = |id: u64| {
        if let Some(resync) = health.resync_of(id) {
            return Some(resync.to_string());
        }
        if !reports.nodes.contains_key(&id) {
            return Some("it does not respond".to_owned());
        }
        call.gateway.status().describe_problem_of(id)
    };
    let members = raft.members().map(|(id, member)| {
        let role = match (raft.leader == Some(id), raft.voters.contains_key(&id)) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        MemberStatus {
            name: names.of(id),
            address: member.address.clone(),
            node: id.to_string(),
            role: role.to_owned(),
            problem: problem_of(id),
            behind: (raft.leader == Some(id)).then_some(0),
            resync: health.resync_of(id).cloned(),
        }
    });
    let tolerated = raft.tolerated_failures(|id| problem_of(id).is_none());
    ClusterStatus {
        members: members.collect(),
        tolerated_failures: usize::try_from(tolerated).ok(),
        ..ClusterStatus::default()
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct ChangePath {
    /// What to do.
    #[cfg_attr(all(test, feature = "openapi"), param(inline))]
    change: Change,
}

#[derive(Clone, Copy, Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
enum Change {
    Snapshot,
    Transfer,
    Add,
    Remove,
    Resume,
}

/// Writes a snapshot, transfers the leadership, adds or removes a member, or ends the hold after a restore.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    post,
    path = "/cluster/{change}",
    tag = "cluster",
    params(ChangePath),
    request_body(content = ClusterChange, example = json!({})),
    security(("token" = ["control"])),
    responses((status = NO_CONTENT, description = "The change is done.")),
))]
async fn change_cluster(
    call: Call,
    Path(path): Path<ChangePath>,
    Json(arguments): Json<ClusterChange>,
) -> Result<StatusCode, Problem> {
    access::require_cluster_right(&call.shared, &call.parts)?;
    let ClusterChange { to, address, replaces, member } = arguments;
    let required = |pointer: &str, value: Option<String>| value.ok_or_else(|| Problem::invalid(pointer, "is required"));
    let request = match path.change {
        Change::Resume => return Ok(hold::end(&call.session).await.map(|_| StatusCode::NO_CONTENT)?),
        Change::Snapshot => ControlRequest::Snapshot,
        Change::Transfer => {
            // Without a target, a follower would only confirm that it does not lead.
            let raft = call.gateway.status().raft();
            let own = || (!raft.is_leader()).then(|| call.node_names().of(raft.node));
            ControlRequest::Transfer(TransferLeadership { to: to.or_else(own) })
        }
        Change::Add => ControlRequest::Add(AddMember { address: required("/address", address)?, replaces }),
        Change::Remove => ControlRequest::Remove(RemoveMember { member: required("/member", member)? }),
    };
    let members = call.shared.handles.members.get().ok_or_else(|| Problem::conflict(STANDALONE))?;
    let response =
        execute_audited(&call.session, members, request).await.map_err(|error| Problem::conflict(error.to_string()))?;
    if Added::is_nothing(&response) {
        return Err(Problem::conflict("the node at this address is a member already, so nothing was changed"));
    }
    Ok(StatusCode::NO_CONTENT)
}
