//! `kubemq quotas`: shows and changes quotas.

use std::collections::BTreeSet;
use std::process::ExitCode;

use kubemq_api::{NewQuota, Quota, Throttling};
use serde_json::{Value, json};

use crate::client::Connection;
use crate::definitions::{Definition, Mode, Spec, describe_change, format_spec, parse_list};
use crate::management::{self, Management};
use crate::output::{self, CommandOutcome, Failure, units};

/// The settings whose values are lists.
const LIST_SETTINGS: [&str; 2] = ["channels", "clients"];
/// How much of a list of throttled clients a table shows, in characters.
const MAX_LIST_CHARACTERS: usize = 40;

/// Show and change the limits on a team's channels and clients
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq quotas set shop 'channels=shop.>' maxBytes=4GiB maxChannels=100
  kubemq quotas set shop clients=orders,group:shop maxSendRate=1000
  kubemq quotas list
  kubemq quotas unset shop maxChannels
  kubemq quotas delete shop

For all matching channels together: channels, maxBytes, maxChannels
For each client on each node: clients, maxConnections, maxSendRate,
  maxSendByteRate

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Quotas {
    #[command(subcommand)]
    command: QuotasCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum QuotasCommand {
    /// List the quotas with their usage and throttled clients
    #[command(visible_alias = "l")]
    List,
    /// Show one quota
    #[command(visible_alias = "show")]
    Get(Named),
    /// Create a quota, or change the named settings of one
    Set {
        #[command(flatten)]
        named: Named,
        /// The settings; `channels` and `clients` take lists with commas
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = assignment)]
        settings: Vec<(String, Value)>,
        /// Only check the change and show its result
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove settings from a quota, and the quota with its last one
    Unset {
        #[command(flatten)]
        named: Named,
        /// The settings, such as `maxBytes`
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Only check the change and show its result
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a quota; its channels stay
    Delete {
        #[command(flatten)]
        named: Named,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// Names a quota.
#[derive(Debug, clap::Args)]
struct Named {
    /// The quota's name
    quota: String,
}

impl Quotas {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                QuotasCommand::List => list(broker).await?,
                QuotasCommand::Get(named) => named.of(broker).show().await?,
                QuotasCommand::Set { named, settings, dry_run } => named.set(settings, dry_run, broker).await?,
                QuotasCommand::Unset { named, names, dry_run } => named.unset(&names, dry_run, broker).await?,
                QuotasCommand::Delete { named, yes } => named.delete(yes, broker).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

async fn list(broker: &Management) -> Result<(), Failure> {
    let all: Vec<Quota> = broker.list("/api/v1/quotas", usize::MAX).await?;
    let header = ["NAME", "SIZE", "CHANNELS", "THROTTLED", "SETTINGS"];

    Ok(output::items(broker.output(), &all, &header, "there are no quotas; see `kubemq quotas set --help`", |quota| {
        let Quota { name, spec, limits, status, .. } = quota;
        let size = format!("{}{}", units::size(status.bytes), share(status.bytes, limits.max_bytes));
        let channels = format!("{}{}", status.channels, share(status.channels, limits.max_channels));
        vec![name.clone(), size, channels, throttled_clients(&status.throttled), format_spec(spec)]
    })?)
}

fn throttled_clients(throttled: &[Throttling]) -> String {
    let clients: BTreeSet<&str> = throttled.iter().map(|it| it.client.as_str()).collect();

    units::shorten(&Vec::from_iter(clients).join(" "), MAX_LIST_CHARACTERS)
}

fn share(used: u64, max: Option<u64>) -> String {
    max.map(|max| format!(" ({}%)", used.saturating_mul(100) / max.max(1))).unwrap_or_default()
}

impl Named {
    fn of<'a>(&self, broker: &'a Management) -> Definition<'a> {
        Definition::new(broker, "quotas", &self.quota)
    }

    async fn set(&self, settings: Vec<(String, Value)>, is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
        let before: Quota = self.of(broker).get_or_default().await?;

        let mut spec = before.spec.clone();
        spec.extend(settings);
        self.replace(&before, spec, is_dry_run, broker).await
    }

    async fn unset(&self, names: &[String], is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
        let before: Quota = self.of(broker).get().await?;
        if let Some(name) = names.iter().find(|name| !before.spec.contains_key(*name)) {
            let settings = format_spec(&before.spec);
            return Err(Failure::Failed(format!("the quota has no setting `{name}`; it has {settings}")));
        }

        let mut spec = before.spec.clone();
        spec.retain(|name, _| !names.contains(name));
        self.replace(&before, spec, is_dry_run, broker).await
    }

    /// Replaces the settings of a quota, or deletes it if none is left. Fails if it has changed since it was read.
    async fn replace(&self, before: &Quota, spec: Spec, is_dry_run: bool, broker: &Management) -> Result<(), Failure> {
        let mode = Mode { is_dry_run, revision: Some(before.revision.unwrap_or(0)) };
        let (change, settings) = describe_change(before.revision, &before.spec, &spec);

        let quota = if spec.is_empty() {
            self.of(broker).delete::<Quota>(mode).await?
        } else {
            self.of(broker).put::<Quota>(&NewQuota { spec }, mode).await.inspect(warn_if_full)?
        };

        let view = json!({"change": change, "dryRun": is_dry_run, "quota": quota});
        let remark = if is_dry_run { " (dry run)" } else { "" };
        Ok(output::result(broker.output(), &view, format_args!("quota {} {change}{remark}: {settings}", self.quota))?)
    }

    async fn delete(&self, is_confirmed: bool, broker: &Management) -> Result<(), Failure> {
        let Quota { name, spec, revision, .. } = self.of(broker).delete::<Quota>(Mode::DRY_RUN).await?;
        output::announce(&format!("This will delete the quota {name} ({}).", format_spec(&spec)), is_confirmed)?;

        self.of(broker).delete::<Quota>(Mode::at(revision)).await?;
        Ok(output::result(broker.output(), &json!({"deleted": name}), format_args!("quota {name} deleted"))?)
    }
}

fn warn_if_full(Quota { limits, status, .. }: &Quota) {
    if limits.max_bytes.is_some_and(|max| status.bytes >= max) {
        let size = units::size(status.bytes);
        output::note(format_args!("warning: its channels already hold {size}, so sends to them are rejected"));
    }
    if limits.max_channels.is_some_and(|max| status.channels >= max) {
        let channels = units::count(status.channels, "channel");
        output::note(format_args!("warning: it already has {channels}, so no other can be created"));
    }
}

/// Parses `NAME=VALUE`. The broker judges both.
fn assignment(text: &str) -> Result<(String, Value), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, such as maxBytes=4GiB or 'channels=shop.>'")?;
    if !LIST_SETTINGS.contains(&name) {
        return Ok((name.to_owned(), value.into()));
    }

    Ok((name.to_owned(), parse_list(value)))
}
