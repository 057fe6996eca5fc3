//! The metrics of the bucket. A node without one reports zeros.

use kubemq_gateway::Gateway;
use kubemq_replica::bucket::{RequestKind, RequestTotals};
use prometheus::proto::{MetricFamily, MetricType};

use super::as_u64;
use super::families::{family, gauge, metric};

pub(super) fn families(gateway: &Gateway) -> [MetricFamily; 6] {
    let owner = gateway.bucket_owner();
    let has_problem = owner.problem().is_some();
    let retired = gateway.state().read_local(|state| state.packs().unused_objects().retired().len());

    let of_requests = |name: &str, help: &str, read: fn(&RequestTotals) -> u64| {
        let metrics = RequestKind::ALL.map(|kind| {
            let value = gateway.bucket().map_or(0, |bucket| read(&bucket.totals(kind)));
            metric(MetricType::COUNTER, &[("operation", kind.name())], value)
        });
        family(name, help, MetricType::COUNTER, metrics.into())
    };

    [
        gauge("kubemq_bucket_owned", "1 if this cluster may write to its bucket", &[], owner.is_owner().into()),
        gauge("kubemq_bucket_problem", "1 if this node cannot use the bucket, or may not", &[], has_problem.into()),
        gauge("kubemq_bucket_retired_objects", "objects that wait for their deletion", &[], as_u64(retired)),
        of_requests("kubemq_bucket_requests_total", "requests to the bucket", |it| it.requests),
        of_requests("kubemq_bucket_request_failures_total", "requests to the bucket that failed", |it| it.failures),
        of_requests("kubemq_bucket_transferred_bytes_total", "bytes uploaded and downloaded", |it| it.bytes),
    ]
}
