//! `kubemq teams`: shows and removes everything under a prefix.

use std::process::ExitCode;

use kubemq_api::Team;
use serde_json::json;

use crate::client::Connection;
use crate::definitions::format_change;
use crate::management::{self, Management, Method, encode};
use crate::output::{self, CommandOutcome, Failure, units};

/// Show or remove everything under a team's prefix
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq teams show shop.
  kubemq teams remove shop.

A team is the channels whose names start with its prefix, and their rules,
schedules, bindings, quotas and grants. These commands need an admin.

Exit codes: 0 success, 1 rejected, canceled or unreachable, 2 usage error.")]
pub struct Teams {
    #[command(subcommand)]
    command: TeamsCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum TeamsCommand {
    /// Show what removing a team would delete
    #[command(visible_alias = "get")]
    Show {
        /// The prefix, such as shop.
        prefix: String,
    },
    /// Delete a team's channels with their messages, and its definitions
    #[command(visible_alias = "delete")]
    Remove {
        /// The prefix, such as shop.
        prefix: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

impl Teams {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                TeamsCommand::Show { prefix } => {
                    let team: Team = broker.get(&path(&prefix)?).await?;
                    output::result(broker.output(), &team, describe(&team))?;
                }
                TeamsCommand::Remove { prefix, yes } => remove(broker, &path(&prefix)?, yes).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

fn path(prefix: &str) -> Result<String, Failure> {
    if prefix.is_empty() {
        return Err(Failure::Usage("the prefix is empty: name one, such as shop.".to_owned()));
    }
    Ok(format!("/api/v1/teams/{}", encode(prefix)))
}

async fn remove(broker: &Management, path: &str, is_confirmed: bool) -> Result<(), Failure> {
    let team: Team = broker.get(path).await?;
    output::note(format_args!("{}", describe(&team)));
    if !team.obstacles.is_empty() {
        return Err(Failure::Failed("nothing was changed: remove the obstacles first".to_owned()));
    }
    if team.channels.is_empty() && team.changes.is_empty() {
        return Ok(output::result(broker.output(), &team, "nothing was removed")?);
    }
    if !is_confirmed {
        output::require_yes()?;
    }

    let removed: Team = broker.send(Method::DELETE, &format!("{path}?plan={}", encode(&team.plan)), &json!({})).await?;
    Ok(output::result(broker.output(), &removed, format_args!("removed {}: {}", removed.prefix, totals(&removed)))?)
}

fn describe(team: &Team) -> String {
    let mut lines = vec![if team.channels.is_empty() && team.changes.is_empty() {
        format!("Nothing belongs to the prefix {}", team.prefix)
    } else {
        format!("Removing {} deletes or changes {}:", team.prefix, totals(team))
    }];

    for channel in &team.channels {
        let messages = units::count(channel.messages, "message");
        let consumers = units::count(channel.consumers, "consumer");
        let size = units::size(channel.bytes);
        lines.push(format!("- channel {}/{} ({messages}, {size}, {consumers})", channel.kind.name(), channel.name));
    }

    lines.extend(team.changes.iter().map(format_change));
    lines.extend(team.kept.iter().map(|sentence| format!("kept: {sentence}")));
    lines.extend(team.obstacles.iter().map(|sentence| format!("obstacle: {sentence}")));
    lines.join("\n")
}

fn totals(team: &Team) -> String {
    format!(
        "{} with {}, and {}",
        units::count(team.channels.len() as u64, "channel"),
        units::count(team.channels.iter().map(|channel| channel.messages).sum(), "message"),
        units::count(team.changes.len() as u64, "definition"),
    )
}
