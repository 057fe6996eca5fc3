//! `kubemq rules`: shows and changes channel rules.

use std::process::ExitCode;

use kubemq_api::{BindingOrigin, ChannelSettings, NewRule, Rule};
use serde_json::{Value, json};

use crate::client::Connection;
use crate::definitions::{self, Definition, Mode, ONLY_SHADOWED, Spec, describe_change, format_spec, parse_list};
use crate::management::{self, Management, encode};
use crate::output::{self, CommandOutcome, Failure};

/// The kinds of channels that can have rules.
const KINDS: [&str; 3] = ["queues", "events_store", "events"];
/// The settings that have parts, which are named `SETTING.PART`.
const NESTED_SETTINGS: [&str; 2] = ["backoff", "filters"];

/// Show and change the rules of channels, such as backoff, order and bounds
#[derive(Debug, clap::Args)]
#[command(after_help = r#"Examples:
  kubemq rules set queues 'orders.*' orderBy=tags.customer backoff.first=1s
  kubemq rules set queues jobs maxReceiveCount=5 deadLetterQueue=jobs.dead
  kubemq rules set events prices 'filters.eu={"tags.region": ["de", "fr"]}'
  kubemq rules set queues orders.archive without=maxAge,backoff
  kubemq rules explain queues orders.eu
  kubemq rules unset queues 'orders.*' backoff
  kubemq rules delete queues 'orders.*'

Settings of queues: maxReceiveCount, deadLetterQueue, onReceiveLimit, maxAge,
  onExpiry, maxMessages, maxBytes, overflow, maxDelay, backoff.first,
  backoff.factor, backoff.max, processingTimeout, batchWait, dedupBy,
  dedupWindow, uniqueBy, orderBy, priorityBy, deliverAt, delayKey, fairBy,
  maxInFlight, maxInFlightPerKey, maxMessagesPerKey, maxDeliveryRate,
  maxDeliveryRatePerKey, lease
Settings of events_store: maxAge, maxMessages, maxBytes, dedupBy, dedupWindow,
  compactBy, offloadAfter, startPosition, filters.GROUP
Settings of events: filters.GROUP
Any rule: without, the settings not to take from less specific rules

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error."#)]
pub struct Rules {
    #[command(subcommand)]
    command: RulesCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum RulesCommand {
    /// List the rules from files and from the API
    #[command(visible_alias = "l")]
    List {
        /// Only rules for channels of this kind
        #[arg(value_parser = KINDS)]
        kind: Option<String>,
    },
    /// Show one rule
    #[command(visible_alias = "show")]
    Get(Scope),
    /// Create a rule, or change the named settings of one
    Set {
        #[command(flatten)]
        scope: Scope,
        /// The settings; the value of `filters.GROUP` is JSON
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = assignment)]
        settings: Vec<(String, Value)>,
        /// Only check the change and show its result
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove settings from a rule, and the rule with its last one
    Unset {
        #[command(flatten)]
        scope: Scope,
        /// The settings, such as `orderBy` or `backoff.max`
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Only check the change and show its result
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a rule
    Delete {
        #[command(flatten)]
        scope: Scope,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Show the settings of a channel, each with the rule or key that it comes from
    Explain {
        /// The kind of the channel
        #[arg(value_parser = KINDS)]
        kind: String,
        /// The channel, which need not exist yet
        channel: String,
    },
}

/// Names a rule.
#[derive(Debug, clap::Args)]
struct Scope {
    /// The kind of the rule's channels
    #[arg(value_parser = KINDS)]
    kind: String,
    /// A channel's name, with * for one segment or a final > for the rest; quote it for the shell
    pattern: String,
}

impl Rules {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                RulesCommand::List { kind } => list(kind, broker).await?,
                RulesCommand::Get(scope) => scope.of(broker).show().await?,
                RulesCommand::Set { scope, settings, dry_run } => scope.set(settings, dry_run, broker).await?,
                RulesCommand::Unset { scope, names, dry_run } => scope.unset(&names, dry_run, broker).await?,
                RulesCommand::Delete { scope, yes } => scope.delete(yes, broker).await?,
                RulesCommand::Explain { kind, channel } => explain(&kind, &channel, broker).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

async fn list(kind: Option<String>, broker: &Management) -> Result<(), Failure> {
    let query = kind.map(|kind| format!("?kind={kind}")).unwrap_or_default();
    let all: Vec<Rule> = broker.list(&format!("/api/v1/rules{query}"), usize::MAX).await?;
    let header = ["KIND", "PATTERN", "SOURCE", "STATE", "SETTINGS"];
    Ok(output::items(broker.output(), &all, &header, "there are no rules; see `kubemq rules set --help`", |rule| {
        let source = definitions::source(rule.source, rule.shadowed);
        [rule.kind.name(), &rule.pattern, source, &rule.status.state, &format_spec(&rule.spec)]
            .map(str::to_owned)
            .into()
    })?)
}

async fn explain(kind: &str, channel: &str, broker: &Management) -> Result<(), Failure> {
    let path = format!("/api/v1/channels/{kind}/{}/settings", encode(channel));
    let ChannelSettings { items, stale } = broker.get(&path).await?;
    management::warn_if_incomplete(stale, &[]);
    let header = ["SETTING", "VALUE", "FROM"];
    Ok(output::items(broker.output(), &items, &header, "no rule matches the channel", |setting| {
        vec![setting.name.clone(), setting.value.clone(), setting.rule.clone()]
    })?)
}

impl Scope {
    fn of<'a>(&self, broker: &'a Management) -> Definition<'a> {
        Definition::new(broker, &format!("rules/{}", self.kind), &self.pattern)
    }

    async fn set(&self, settings: Vec<(String, Value)>, is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
        let before: Rule = self.of(broker).get_or_default().await?;
        let mut spec = before.spec.clone();
        settings.into_iter().for_each(|(name, value)| set_in(&mut spec, &name, value));
        self.replace(&before, spec, is_dry_run, broker).await
    }

    async fn unset(&self, names: &[String], is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
        let before: Rule = self.of(broker).get().await?;
        let mut spec = before.spec.clone();
        if let Some(name) = names.iter().find(|name| !remove_from(&mut spec, name)) {
            let settings = format_spec(&before.spec);
            return Err(Failure::Failed(format!("the rule has no setting `{name}`; it has {settings}")));
        }
        self.replace(&before, spec, is_dry_run, broker).await
    }

    /// Replaces the settings of a rule, or deletes it if none is left. Fails if it has changed since it was read.
    async fn replace(&self, before: &Rule, spec: Spec, is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
        if before.source == BindingOrigin::File && !before.spec.is_empty() {
            return Err(Failure::Failed(format!("the rule for {self} is in a node's configuration: change it there")));
        }
        let mode = Mode { is_dry_run, revision: Some(before.revision.unwrap_or(0)) };
        let (change, settings) = describe_change(before.revision, &before.spec, &spec);
        let rule: Rule = if spec.is_empty() {
            self.of(broker).delete(mode).await?
        } else {
            self.of(broker).put(&NewRule { spec }, mode).await?
        };

        crate::hints::check_wildcards(&self.pattern);
        output::warn_of(rule.status.warnings.iter().filter(|_| change != "deleted"));

        let view = json!({"change": change, "dryRun": is_dry_run, "rule": rule});
        let remark = if is_dry_run { " (dry run)" } else { "" };
        Ok(output::result(broker.output(), &view, format_args!("{self} {change}{remark}: {settings}"))?)
    }

    async fn delete(&self, is_confirmed: bool, broker: &Management) -> Result<(), Failure> {
        let rule: Rule = self.of(broker).delete(Mode::DRY_RUN).await?;
        let what = match rule.source {
            BindingOrigin::Api => format_spec(&rule.spec),
            BindingOrigin::File => ONLY_SHADOWED.to_owned(),
        };
        output::announce(&format!("This will delete the rule for {self} ({what})."), is_confirmed)?;
        self.of(broker).delete::<Rule>(Mode::at(rule.revision)).await?;
        let view = json!({"deleted": self.pattern, "kind": self.kind});
        Ok(output::result(broker.output(), &view, format_args!("{self} deleted"))?)
    }
}

impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind, self.pattern)
    }
}

/// Parses `NAME=VALUE`. The broker judges both.
fn assignment(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or(
        "write NAME=VALUE, such as orderBy=tags.customer; if this is a file's name, the shell has expanded the \
         pattern, so quote it",
    )?;
    if name == "without" {
        return Ok((name.to_owned(), parse_list(value)));
    }
    if !NESTED_SETTINGS.contains(&name) && !name.starts_with("filters.") {
        return Ok((name.to_owned(), value.into()));
    }
    let example = if name == "backoff" { "backoff.first=1s" } else { r#"'filters.GROUP={"tags.region": "eu"}'"# };
    let object = serde_json::from_str(value).map_err(|_| format!("{name} takes a JSON object; try {example}"))?;
    Ok((name.to_owned(), Value::Object(object)))
}

/// Splits `SETTING.PART`. A part may have dots, because it may be a pattern of groups.
fn split_name(name: &str) -> Option<(&str, &str)> {
    name.split_once('.').filter(|(setting, _)| NESTED_SETTINGS.contains(setting))
}

fn set_in(spec: &mut Spec, name: &str, value: Value) {
    let Some((setting, part)) = split_name(name) else {
        spec.insert(name.to_owned(), value);
        return;
    };
    if let Value::Object(parts) = spec.entry(setting.to_owned()).or_insert_with(|| json!({})) {
        parts.insert(part.to_owned(), value);
    }
}

/// Removes a setting or a part of one, and returns whether it was there. A setting goes with its last part.
fn remove_from(spec: &mut Spec, name: &str) -> bool {
    let Some((setting, part)) = split_name(name) else { return spec.remove(name).is_some() };
    let Some(Value::Object(parts)) = spec.get_mut(setting) else { return false };
    let was_there = parts.remove(part).is_some();
    if was_there && parts.is_empty() {
        spec.remove(setting);
    }
    was_there
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_change_only_what_they_name() {
        let mut spec = Spec::new();
        let words = ["backoff.max=5m", "deadLetterQueue={channel}.dead", r#"filters.eu.*={"tags.a":"b=c"}"#];
        for word in ["backoff.first=1s", "backoff.max=1m"].into_iter().chain(words) {
            let (name, value) = assignment(word).unwrap();
            set_in(&mut spec, &name, value);
        }
        assert_eq!(spec["filters"], json!({"eu.*": {"tags.a": "b=c"}}));
        assert!(remove_from(&mut spec, "backoff.first") && !remove_from(&mut spec, "backoff.first"));
        assert_eq!(format_spec(&spec), words.join(" "));
        assert!(["backoff.max", "deadLetterQueue", "filters.eu.*"].iter().all(|name| remove_from(&mut spec, name)));
        assert_eq!(spec, Spec::new());
        for wrong in ["orders.eu", "backoff=1s", "filters.eu=de"] {
            assert!(assignment(wrong).is_err(), "{wrong}");
        }
    }
}
