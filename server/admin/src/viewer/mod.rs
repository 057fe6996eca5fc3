//! Which channels and bindings a caller of the management port may see.

mod bindings;

use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_gateway::Gateway;
use kubemq_policy::access::{Access, Action};
use prometheus::proto::{Metric, MetricFamily};

/// A caller, and the policy that limits what it sees. The default sees everything.
#[derive(Default)]
pub struct Viewer {
    pub access: Access,
    pub client: Arc<str>,
    /// Knows which channels are partitions. The policy decides about those by the name of their topic.
    pub gateway: Option<Gateway>,
    /// Whether the caller may read no messages, whatever the policy says.
    pub(crate) is_view_only: bool,
}

impl Viewer {
    fn name_in_policy<'a>(&self, kind: Kind, channel: &'a str) -> &'a str {
        let gateway = self.gateway.as_ref().filter(|_| kind == Kind::EventsStore);
        gateway.map_or(channel, |gateway| gateway.state().topic_of(channel))
    }

    fn may_see_channel(&self, kind: Kind, channel: &str) -> bool {
        self.access.may_see(&self.client, kind, self.name_in_policy(kind, channel))
    }

    fn has_read_permission(&self, kind: Kind, channel: &str) -> bool {
        self.access.allows(&self.client, kind, self.name_in_policy(kind, channel), Action::Read)
    }

    /// Removes the metrics of channels that the caller may not see.
    pub fn filter(&self, families: &mut Vec<MetricFamily>) {
        if self.access.is_limited() {
            families.iter_mut().for_each(|family| family.mut_metric().retain(|metric| self.may_see(metric)));
            families.retain(|family| !family.get_metric().is_empty());
        }
    }

    fn may_see(&self, metric: &Metric) -> bool {
        let label =
            |name| metric.get_label().iter().find(|label| label.name() == name).map_or("", |label| label.value());
        if label("channel").is_empty() {
            return ["", &self.client].contains(&label("client_id"));
        }
        // In the lag of a subscriber, `type` describes the subscriber.
        let kind = Kind::ALL.into_iter().find(|kind| kind.name() == label("type")).unwrap_or(Kind::EventsStore);
        self.may_see_channel(kind, label("channel"))
    }
}
