//! Queues whose names the broker chooses.
//!
//! A temporary one needs no right, so its name must not take it out of the quota of its creator's team.

use kubemq_broker::{Kind, State};
use kubemq_policy::access::Action;

use super::{Client, Queue};
use crate::documents::QueueDeclaration;
use crate::exception::Exception;
use crate::names;
use crate::service::Claim;

impl Client {
    /// Creates a queue whose name ends with `stem` and a random part.
    pub(crate) async fn declare_generated(
        &self,
        stem: &str,
        declaration: &QueueDeclaration,
    ) -> Result<(Queue, Option<Claim>), Exception> {
        let generated = names::generate(stem, &self.session.runtime().random);
        let prefix = self.team_prefix(&String::from_utf8_lossy(&generated));

        let name = [self.host.name_of(&prefix), generated].concat();
        if name.len() > u8::MAX.into() {
            return Err(names::too_long(&name));
        }

        self.open_queue(&name, declaration, true).await
    }

    /// Returns the prefix under which the caller has its strongest right: that of a quota, or else of its virtual host.
    fn team_prefix(&self, generated: &str) -> String {
        let access = &self.session.caller.access;
        let host = self.host.prefix();
        if !access.is_limited() {
            return host.to_owned();
        }

        let mut prefixes = self.amqp.read(quota_prefixes);
        prefixes.retain(|prefix| prefix.starts_with(host));
        prefixes.push(host.to_owned());
        prefixes.sort_by_key(String::len);

        let found = [Action::Write, Action::Send, Action::Read].into_iter().find_map(|action| {
            let covers =
                |prefix: &&String| access.allows(&self.name, Kind::Queue, &format!("{prefix}{generated}"), action);
            let reaches = |prefix: &&String| {
                [Kind::Queue, Kind::Exchange]
                    .into_iter()
                    .any(|kind| access.allows_under(&self.name, kind, prefix, action))
            };

            // A right that covers several teams belongs to none of them.
            prefixes.iter().find(covers).or_else(|| prefixes.iter().rfind(reaches))
        });
        found.map_or(host, String::as_str).to_owned()
    }
}

/// Returns `shop.` for each pattern of a quota that has the form `shop.>`.
fn quota_prefixes(state: &State) -> Vec<String> {
    let patterns = state.quotas().into_iter().flat_map(|quota| &quota.limits.patterns);
    let prefixes = patterns.filter_map(|pattern| pattern.as_str().strip_suffix('>'));

    prefixes.filter(|prefix| !prefix.contains('*')).map(str::to_owned).collect()
}
