//! Finds the protections that are not in force as the operator configured them.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_api::{Finding, FindingCode, Severity};
use kubemq_management::inventory::Reports;
use kubemq_status::LoadFailure;

use super::Call;
use super::call::NodeNames;
use crate::access;
use crate::describe::finding;

pub(super) fn findings(call: &Call, reports: &Reports, names: &NodeNames) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, report) in reports.latest() {
        for (what, failure) in &report.protections.load_failures {
            findings.push(of_load_failure(call, names.of(*node), what, failure));
        }
    }

    findings.extend(of_differing_policies(reports, names));
    findings.extend(of_open_bindings(call, reports));
    findings
}

fn of_load_failure(call: &Call, node: String, what: &str, failure: &LoadFailure) -> Finding {
    // The error may quote any part of the file.
    let cause = if call.is_admin() { failure.cause.as_str() } else { "see its log" };

    let found = if failure.has_earlier_version {
        let summary = format!("Node {node} could not reload {what} and keeps the previous version: {cause}.");
        let advice = "Fix the cause before you restart the node, which would lose that version. It retries by itself.";
        finding(FindingCode::ReloadFailed, Severity::Warning, summary, advice)
    } else {
        let summary = format!("Node {node} could not load {what} and rejects the calls that need it: {cause}.");
        finding(FindingCode::ReloadFailed, Severity::Error, summary, "Fix the cause; the node retries by itself.")
    };
    Finding { subject: Some(node), ..found }
}

/// Compares only the nodes that respond, because a stopped node reads the policy again when it starts.
fn of_differing_policies(reports: &Reports, names: &NodeNames) -> Option<Finding> {
    let mut by_policy = BTreeMap::<u32, Vec<String>>::new();
    for (node, report) in &reports.nodes {
        if let Some(checksum) = report.protections.policy_checksum {
            by_policy.entry(checksum).or_default().push(names.of(*node));
        }
    }
    if by_policy.len() < 2 {
        return None;
    }

    let sets: Vec<String> = by_policy.values().map(|nodes| nodes.join(", ")).collect();
    let summary = format!("The policy differs between nodes: one is on {}.", sets.join("; another on "));
    let advice = "Give all nodes the same policy: until then, a client's permissions depend on the node that it uses.";
    Some(finding(FindingCode::SettingsDiffer, Severity::Warning, summary, advice))
}

fn of_open_bindings(call: &Call, reports: &Reports) -> Vec<Finding> {
    let Some(bindings) = call.shared.handles.bindings.get() else { return Vec::new() };
    let viewer = access::viewer(&call.shared, &call.parts);
    let open: BTreeSet<&String> = reports.latest().flat_map(|(_, report)| &report.protections.open_bindings).collect();

    let describe = |name: &String| {
        let summary = format!("Binding {name} accepts messages from the network without authentication.");
        let advice = "The broker's tokens and certificates do not protect it. Set its `auth`, or listen on 127.0.0.1.";
        let found = finding(FindingCode::UnauthenticatedSource, Severity::Warning, summary, advice);
        Finding { subject: Some(name.clone()), ..found }
    };
    open.into_iter().filter(|name| viewer.may_see_defined(bindings, name)).map(describe).collect()
}
