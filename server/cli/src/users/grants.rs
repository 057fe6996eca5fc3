//! Giving grants to a user or a group, and taking them away.

use kubemq_api::{ChannelKind, NewUserGroup, UserGrant, UserGroup, UserGroupSpec, UserSpec};
use serde_json::json;

use super::{EDIT_ATTEMPTS, edit_user, kept_changing};
use crate::definitions::{Definition, Mode};
use crate::management::{Management, RequestError};
use crate::output::{self, Failure};

/// Names a grant.
#[derive(Debug, clap::Args)]
pub(super) struct Scope {
    /// The user, or group:NAME for all users in a group
    name: String,
    /// The kind of the channels: queues, events_store (also Kafka topics), events, commands, queries or exchanges
    #[arg(value_parser = channel_kind)]
    kind: ChannelKind,
    /// A channel's name, with * for one segment or a final > for the rest; quote it for the shell
    pattern: String,
}

fn channel_kind(text: &str) -> Result<ChannelKind, &'static str> {
    serde_json::from_value(json!(text)).map_err(|_| "use queues, events_store, events, commands, queries or exchanges")
}

impl Scope {
    pub(super) async fn grant(&self, rights: &[String], broker: &Management) -> Result<(), Failure> {
        self.edit(broker, |grants| Ok(self.with(grants, rights.to_vec()))).await?;

        crate::hints::check_wildcards(&self.pattern);
        Ok(())
    }

    /// Removes `rights` from the grant, or the whole grant if none is named.
    pub(super) async fn revoke(&self, rights: &[String], broker: &Management) -> Result<(), Failure> {
        self.edit(broker, |grants| self.without(grants, rights)).await
    }

    async fn edit(
        &self,
        broker: &Management,
        change: impl Fn(Vec<UserGrant>) -> Result<Vec<UserGrant>, String>,
    ) -> Result<(), Failure> {
        match self.name.strip_prefix("group:") {
            Some(group) => edit_group(broker, group, change).await,
            None => edit_user(broker, &self.name, |spec| Ok(UserSpec { grants: change(spec.grants)?, ..spec })).await,
        }
    }

    fn names(&self, grant: &UserGrant) -> bool {
        grant.kind == self.kind && grant.pattern == self.pattern
    }

    fn with(&self, mut grants: Vec<UserGrant>, rights: Vec<String>) -> Vec<UserGrant> {
        match grants.iter().position(|grant| self.names(grant)) {
            Some(index) => grants[index].rights.extend(rights),
            None => grants.push(UserGrant { kind: self.kind, pattern: self.pattern.clone(), rights }),
        }
        grants
    }

    fn without(&self, mut grants: Vec<UserGrant>, rights: &[String]) -> Result<Vec<UserGrant>, String> {
        let named = grants.iter().filter(|grant| self.names(grant));
        let held: Vec<&str> = named.flat_map(|grant| &grant.rights).map(String::as_str).collect();
        let is_revoked = |right: &str| rights.is_empty() || rights.iter().any(|revoked| revoked == right);

        if is_revoked("send") && held.contains(&"write") && !is_revoked("write") {
            return Err("the grant has the right write, which includes send: revoke write".to_owned());
        }
        if !held.into_iter().any(is_revoked) {
            return Err(format!("{} has no such grant of its own; it has {}", self.name, format_grants(&grants)));
        }

        for grant in grants.iter_mut().filter(|grant| self.names(grant)) {
            grant.rights.retain(|right| !is_revoked(right));
        }
        grants.retain(|grant| !grant.rights.is_empty());
        Ok(grants)
    }
}

/// Changes the grants of a group, which is stored only while it has any. Starts over if they have changed meanwhile.
async fn edit_group(
    broker: &Management,
    name: &str,
    change: impl Fn(Vec<UserGrant>) -> Result<Vec<UserGrant>, String>,
) -> Result<(), Failure> {
    let definition = Definition::new(broker, "user-groups", name);

    for _ in 0..EDIT_ATTEMPTS {
        let before: UserGroup = definition.get_or_default().await?;
        let grants = change(before.spec.grants).map_err(Failure::Failed)?;
        let mode = Mode::at(before.revision.or(Some(0)));

        let result = if grants.is_empty() {
            definition
                .delete::<UserGroup>(mode)
                .await
                .map(|_| UserGroup { name: name.to_owned(), ..UserGroup::default() })
        } else {
            definition.put(&NewUserGroup { spec: UserGroupSpec { grants } }, mode).await
        };
        let group = match result {
            Err(RequestError::Rejected(problem)) if problem.status == 412 => continue,
            result => result?,
        };

        let change = if group.revision == before.revision { "unchanged" } else { "changed" };
        let text = format!("group {name} {change}: {}", format_grants(&group.spec.grants));
        return Ok(output::result(broker.output(), &json!({"change": change, "group": group}), text)?);
    }

    Err(kept_changing(&format!("the group {name}")))
}

pub(super) async fn list_groups(broker: &Management) -> Result<(), Failure> {
    let all: Vec<UserGroup> = broker.list("/api/v1/user-groups", usize::MAX).await?;
    let if_none = "no group has grants; see `kubemq users grant --help`";

    let row = |group: &UserGroup| vec![group.name.clone(), format_grants(&group.spec.grants)];
    Ok(output::items(broker.output(), &all, &["GROUP", "GRANTS"], if_none, row)?)
}

/// Formats grants as the arguments of `grant`.
pub(super) fn format_grants(grants: &[UserGrant]) -> String {
    if grants.is_empty() {
        return "no grants".to_owned();
    }

    let format = |grant: &UserGrant| format!("{} {} {}", grant.kind.name(), grant.pattern, grant.rights.join(" "));
    grants.iter().map(format).collect::<Vec<_>>().join("; ")
}
