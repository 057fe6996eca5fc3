//! `kubemq context`: saves how to reach a broker under a name.

use std::process::ExitCode;

use serde_json::json;

use crate::client::context::{Context, Contexts, split};
use crate::client::credentials::Credentials;
use crate::client::endpoint;
use crate::output::{self, CommandOutcome, Failure, Format};

/// Save the addresses and credentials of brokers under names
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq context set prod --address a:50000,b:50000,c:50000 \\
      --ca ca.pem --token @prod.token
  kubemq queues list --context prod
  kubemq context use prod
  kubemq context list

Contexts are kept in $KUBEMQ_CONTEXTS_FILE, or ~/.config/kubemq/contexts.json.

Exit codes: 0 success, 1 the file cannot be written, 2 usage error.")]
pub struct ContextArguments {
    #[command(subcommand)]
    command: ContextCommand,
    /// How to print results
    #[arg(long, global = true, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum ContextCommand {
    /// List the contexts, without their tokens
    #[command(visible_alias = "l")]
    List,
    Set(Box<Set>),
    /// Make a context the one that commands use by default
    Use {
        /// Name of the context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no context by default
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a context
    Delete {
        /// Name of the context
        name: String,
    },
}

/// Create a context, or change some of its values; an empty value removes one
#[derive(Debug, clap::Args)]
#[command(
    mut_arg("token", |flag| flag.help("The access token, or @FILE to read it from that file for each command")),
    mut_arg("ca", |flag| flag.help("The CA certificate for verifying the broker, in PEM; enables TLS")),
    mut_arg("cert", |flag| flag.help("The client certificate, in PEM")),
    mut_arg("key", |flag| flag.help("The client certificate's private key, in PEM"))
)]
struct Set {
    /// Name of the context
    name: String,
    /// The gRPC addresses of the broker's nodes, separated by commas
    #[arg(long, value_name = "HOST:PORT", help_heading = "Connection")]
    address: Option<String>,
    /// The addresses of their management ports [default: the broker is asked]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Connection")]
    management: Option<String>,
    /// The client id to use
    #[arg(long, value_name = "NAME", help_heading = "Connection")]
    client_id: Option<String>,
    #[command(flatten)]
    credentials: Credentials,
}

impl ContextArguments {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        output::finish(self.execute().map(|()| CommandOutcome::Done))
    }

    fn execute(self) -> Result<(), Failure> {
        let mut all = Contexts::load()?;
        let (view, text) = match self.command {
            ContextCommand::List => return list(&all, self.output),
            ContextCommand::Set(set) => {
                let name = set.name.clone();
                let context = set.apply(all.contexts.remove(&name).unwrap_or_default())?;
                all.contexts.insert(name.clone(), context);
                let hint = format!("; use it with --context, or by default with `kubemq context use {name}`");
                let hint = if all.current.as_ref() == Some(&name) { "" } else { &hint };
                (json!({"saved": name}), format!("saved the context {name}{hint}"))
            }
            ContextCommand::Use { name: Some(name), .. } => {
                let context = all.take(&name)?;
                all.contexts.insert(name.clone(), context);
                all.current = Some(name.clone());
                (json!({"current": name}), format!("commands now use the context {name}"))
            }
            ContextCommand::Use { name: None, .. } => {
                all.current = None;
                (json!({"current": null}), "commands now use no context".to_owned())
            }
            ContextCommand::Delete { name } => {
                all.take(&name)?;
                all.current.take_if(|current| *current == name);
                (json!({"deleted": name}), format!("deleted the context {name}"))
            }
        };
        all.save()?;
        Ok(output::result(self.output, &view, text)?)
    }
}

impl Set {
    fn apply(self, before: Context) -> Result<Context, Failure> {
        let addresses = |flag: Option<String>, before| match flag.as_deref() {
            None => before,
            Some("") => Vec::new(),
            Some(list) => split(list),
        };
        let context = Context {
            addresses: addresses(self.address, before.addresses),
            management: addresses(self.management, before.management),
            client_id: self.client_id.or(before.client_id).filter(|id| !id.is_empty()),
            credentials: self.credentials.or(before.credentials).for_any_directory()?,
        };
        if context.addresses.is_empty() {
            return Err(Failure::Usage("a context needs --address".to_owned()));
        }
        context.addresses.iter().chain(&context.management).try_for_each(|address| endpoint(address).map(drop))?;
        Ok(context)
    }
}

fn list(all: &Contexts, format: Format) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (name, Context { addresses, management, client_id, credentials }) in &all.contexts {
        let is_current = all.current.as_ref() == Some(name);
        let has = credentials.kinds();
        if format == Format::Json {
            output::json(&json!({
                "name": name, "current": is_current, "addresses": addresses, "management": management,
                "clientId": client_id, "credentials": has,
            }))?;
        }
        let mark = if is_current { "*" } else { "" };
        rows.push(vec![mark.to_owned(), name.clone(), addresses.join(","), management.join(","), has.join(",")]);
    }
    match format {
        Format::Json => {}
        Format::Table if rows.is_empty() => {
            output::note(format_args!(
                "there are no contexts; `kubemq context set NAME --address HOST:PORT` creates one"
            ));
        }
        Format::Table => output::table(&["CURRENT", "NAME", "ADDRESSES", "MANAGEMENT", "CREDENTIALS"], &rows)?,
    }
    Ok(())
}
