//! The metrics of a node's health, its worker threads, its clock and its certificates.

use kubemq_gateway::Gateway;
use kubemq_status::Resync;
use kubemq_status::health::HealthProblem;
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, gauge, gauge_metric, metric, seconds};

/// Returns the families that are not empty.
pub(super) fn families(gateway: &Gateway) -> Vec<MetricFamily> {
    let health = gateway.status().health();
    let own = health.problem_of(gateway.node_id());
    let problems = HealthProblem::ALL
        .map(|problem| metric(MetricType::GAUGE, &[("problem", problem.name())], u64::from(own == Some(problem))));
    let certificates = gateway.status().certificates().all();
    let expiries = certificates
        .iter()
        .map(|expiry| metric(MetricType::GAUGE, &[("certificate", &expiry.name)], expiry.expires_at));
    let mut families = vec![
        family(
            "kubemq_node_problem",
            "1 for the most serious problem that keeps this node from doing its work",
            MetricType::GAUGE,
            problems.into(),
        ),
        gauge(
            "kubemq_diverged_directories",
            "directories that this node has set aside, which may hold messages that the cluster lacks",
            &[],
            gateway.status().quarantines().all().iter().filter(|quarantine| quarantine.has_diverged).count() as u64,
        ),
        seconds(
            "kubemq_clock_skew_seconds",
            "largest difference between the wall clocks of two members, as this node sees it",
            Some(health.clock_skew().amount),
        ),
        family(
            "kubemq_certificate_expiry_timestamp_seconds",
            "Unix time at which a certificate that this node uses expires",
            MetricType::GAUGE,
            expiries.collect(),
        ),
    ];
    families.extend(resync_families(gateway));
    families.extend(worker_families(gateway));
    families.retain(|family| !family.get_metric().is_empty());
    families
}

fn worker_families(gateway: &Gateway) -> [MetricFamily; 2] {
    let load = gateway.runtime().tasks.load();

    [
        gauge("kubemq_worker_threads", "worker threads in use, which follow the load", &[], load.threads as u64),
        family(
            "kubemq_worker_busy_ratio",
            "share of the last second in which the main worker thread or, if higher, the others had work",
            MetricType::GAUGE,
            vec![gauge_metric(&[], load.busy_percent as f64 / 100.0)],
        ),
    ]
}

fn resync_families(gateway: &Gateway) -> [MetricFamily; 2] {
    let mut remaining = Vec::new();
    let mut failures = Vec::new();
    for (member, progress) in gateway.status().resyncs() {
        let resync = Resync::from(progress);
        let peer = member.to_string();
        remaining.push(metric(MetricType::GAUGE, &[("peer", &peer)], resync.remaining_messages()));
        failures.push(metric(MetricType::GAUGE, &[("peer", &peer)], u64::from(resync.failures)));
    }

    [
        family(
            "kubemq_resync_remaining_messages",
            "messages that this leader has yet to send to a node that is resyncing",
            MetricType::GAUGE,
            remaining,
        ),
        family(
            "kubemq_resync_failed_attempts",
            "consecutive failed attempts of a resync that this leader serves",
            MetricType::GAUGE,
            failures,
        ),
    ]
}
