//! The command line, and the operator commands, one per file. The client commands are in [`kubemq_cli`].

pub mod backup;
pub mod bindings;
pub mod cluster;
pub mod completion;
pub mod config;
mod definitions;
mod driver;
mod help;
mod local_cluster;
pub mod man;
mod migrate;
pub mod server;
pub mod tls;
pub mod token;

use std::process::ExitCode;

use clap::Parser as _;
use kubemq_cli::output::{self, CommandOutcome, Failure};
use kubemq_cli::{
    audit, bucket, channels, clients, contexts, events, events_store, exchanges, jobs, ping, queues, quotas, requests,
    rules, schedules, subscribers, teams, top, transactions, users,
};

use crate::offline::doctor::Doctor;

/// A message broker with durable queues, events, commands and queries in one binary
#[derive(Debug, clap::Parser)]
#[command(
    name = "kubemq",
    version,
    disable_version_flag = true,
    arg_required_else_help = true,
    max_term_width = 80,
    after_help = "Examples:
  kubemq server                             start a broker
  kubemq queues send orders 'one espresso'  send a message
  kubemq queues receive orders              receive it
  kubemq events receive 'orders.*'          subscribe to matching channels
  kubemq queries send prices espresso       send a query, print the response
  kubemq top                                watch rates and backlogs
  kubemq doctor                             check the disk and a node's files

Each command has its own --help with examples and exit codes."
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Print version
    #[arg(short, visible_short_alias = 'V', long, action = clap::ArgAction::Version)]
    version: Option<bool>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    #[command(visible_aliases = ["s", "serve"])]
    Server(server::Server),
    #[command(visible_aliases = ["queue", "q", "qu"])]
    Queues(queues::Queues),
    #[command(visible_aliases = ["event", "e"])]
    Events(events::Events),
    #[command(name = "events_store", visible_aliases = ["es", "events-store"])]
    EventsStore(events_store::EventsStore),
    #[command(visible_aliases = ["command", "cmd"])]
    Commands(requests::Commands),
    #[command(visible_aliases = ["query", "qry"])]
    Queries(requests::Queries),
    #[command(visible_aliases = ["channel", "ch"])]
    Channels(channels::Channels),
    #[command(visible_alias = "exchange")]
    Exchanges(exchanges::Exchanges),
    #[command(visible_alias = "rule")]
    Rules(rules::Rules),
    #[command(visible_alias = "quota")]
    Quotas(quotas::Quotas),
    #[command(visible_alias = "subscriber")]
    Subscribers(subscribers::Subscribers),
    #[command(visible_alias = "transaction")]
    Transactions(transactions::Transactions),
    #[command(visible_alias = "client")]
    Clients(clients::Clients),
    #[command(visible_alias = "job")]
    Jobs(jobs::Jobs),
    #[command(visible_alias = "schedule")]
    Schedules(schedules::Schedules),
    Top(top::Top),
    Audit(audit::Audit),
    #[command(visible_aliases = ["binding", "b"])]
    Bindings(bindings::BindingsArguments),
    #[command(visible_alias = "definition")]
    Definitions(definitions::Definitions),
    #[command(visible_alias = "team")]
    Teams(teams::Teams),
    Migrate(migrate::Migrate),
    Cluster(cluster::ClusterArguments),
    Backup(backup::BackupArguments),
    Bucket(bucket::Bucket),
    #[command(visible_aliases = ["contexts", "ctx"])]
    Context(contexts::ContextArguments),
    Ping(ping::Ping),
    Bench(kubemq_load::Bench),
    Config(config::Configuration),
    Doctor(Doctor),
    Tls(tls::TlsArguments),
    #[command(visible_alias = "user")]
    Users(users::Users),
    Token(token::Token),
    Completion(completion::Completion),
    Man(man::Man),
    #[command(hide = true)]
    Driver(driver::Driver),
    /// Print the version
    Version,
}

/// The command line with no other command than `server`.
#[derive(clap::Parser)]
enum ServerOnly {
    Server(server::Server),
}

impl Cli {
    /// Parses the arguments of the process. Prints the help or a usage error and exits, if that is their result.
    #[must_use]
    pub fn from_arguments() -> Self {
        // Defining all commands would be a large part of the time that the server takes to start.
        match ServerOnly::try_parse() {
            Ok(ServerOnly::Server(server)) => Self { command: Command::Server(server), version: None },
            Err(_) => Self::parse(),
        }
    }

    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        match self.command {
            Command::Server(server) => server.run(),
            Command::Queues(queues) => queues.run(),
            Command::Events(events) => events.run(),
            Command::EventsStore(events) => events.run(),
            Command::Commands(commands) => commands.run(),
            Command::Queries(queries) => queries.run(),
            Command::Channels(channels) => channels.run(),
            Command::Exchanges(exchanges) => exchanges.run(),
            Command::Rules(rules) => rules.run(),
            Command::Quotas(quotas) => quotas.run(),
            Command::Subscribers(subscribers) => subscribers.run(),
            Command::Transactions(transactions) => transactions.run(),
            Command::Clients(clients) => clients.run(),
            Command::Jobs(jobs) => jobs.run(),
            Command::Schedules(schedules) => schedules.run(),
            Command::Users(users) => users.run(),
            Command::Top(top) => top.run(),
            Command::Audit(audit) => audit.run(),
            Command::Context(context) => context.run(),
            Command::Bindings(bindings) => bindings.run(),
            Command::Definitions(definitions) => definitions.run(),
            Command::Teams(teams) => teams.run(),
            Command::Migrate(migrate) => migrate.run(),
            Command::Cluster(cluster) => cluster.run(),
            Command::Backup(backup) => backup.run(),
            Command::Bucket(bucket) => bucket.run(),
            Command::Ping(ping) => ping.run(),
            Command::Bench(bench) => {
                if let Some(notice) = crate::serve::BUILD_NOTICE {
                    output::note(format_args!("warning: {notice}"));
                }
                bench.run()
            }
            Command::Config(config) => config.run(),
            Command::Doctor(doctor) => doctor.run(),
            Command::Tls(tls) => tls.run(),
            Command::Token(token) => token.run(),
            Command::Completion(completion) => completion.run(),
            Command::Man(man) => man.run(),
            Command::Driver(driver) => driver.run(),
            Command::Version => {
                let version = <Self as clap::CommandFactory>::command().render_version();
                output::finish(
                    output::bytes(version.as_bytes()).map(|()| CommandOutcome::Done).map_err(Failure::Output),
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }

    /// Clap would give the value of such an argument to the global flag too.
    #[test]
    fn no_positional_argument_has_the_id_of_a_global_flag() {
        fn check(command: &clap::Command, mut globals: Vec<clap::Id>) {
            for argument in command.get_positionals() {
                assert!(!globals.contains(argument.get_id()), "{}: {}", command.get_name(), argument.get_id());
            }
            globals.extend(command.get_arguments().filter(|it| it.is_global_set()).map(|it| it.get_id().clone()));
            command.get_subcommands().for_each(|command| check(command, globals.clone()));
        }
        check(&Cli::command(), Vec::new());
    }

    #[test]
    fn examples_fit_into_eighty_columns() {
        fn check(command: &mut clap::Command) {
            let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let wide: Vec<_> = after.lines().filter(|line| line.chars().count() > 80).collect();
            assert!(wide.is_empty(), "{}: {wide:#?}", command.get_name());
            command.get_subcommands_mut().for_each(check);
        }
        let mut command = Cli::command();
        command.build();
        check(&mut command);
    }

    #[test]
    fn help_omits_flags_without_effect_which_are_still_accepted() {
        let parse = |line: &str| Cli::try_parse_from(line.split(' '));
        for (command, shown, hidden) in [
            ("cluster dev", "--grpc-port", "--output"),
            ("cluster dev", "--data", "--address"),
            ("cluster recover", "--peers", "--management"),
            ("backup verify a", "--output", "--token"),
            ("backup restore a", "--data", "--address"),
            ("bindings check a", "--output", "--context"),
            ("bindings kinds", "--output", "--address"),
            ("token create a", "--config", "--peers"),
        ] {
            let text = parse(&format!("kubemq {command} --help")).unwrap_err().to_string();
            assert!(text.contains(&format!("{shown} <")) && !text.contains(&format!("{hidden} <")), "{text}");
            assert!(parse(&format!("kubemq {command} {hidden} json")).is_ok(), "{command} {hidden}");
        }
    }

    #[test]
    fn commands_and_aliases_parse() {
        for line in [
            "kubemq s",
            "kubemq serve --data d --grpc-port 0 --http-port 0",
            "kubemq server --set grpc.port=1 --set api.port=2",
            "kubemq q s orders hello",
            "kubemq queue rec orders",
            "kubemq queues browse a --tag k=v --from 5 --context prod",
            "kubemq es browse a --sequence 5 --raw",
            "kubemq queues redrive a --sequence 1,2 --yes",
            "kubemq queues mv a b --limit 5 --detach",
            "kubemq subscribers reset a --group g --to first",
            "kubemq rules set queues a.* orderBy=tags.k backoff.first=1s --dry-run",
            "kubemq transactions abort --yes -- -a/b",
            "kubemq jobs --output json",
            "kubemq schedules set a @daily q x --zone UTC --kind events_store --dry-run",
            "kubemq queues cancel q key",
            "kubemq bindings apply - --dry-run",
            "kubemq ctx set prod --address a,b --token @file",
            "kubemq ch l",
            "kubemq b l",
            "kubemq cluster s --management localhost:8080",
            "kubemq cluster replace a b:5228",
            "kubemq cluster dev --data d --grpc-port 1 --http-port 2 --cluster-port 3",
            "kubemq cluster recover --data d --yes",
            "kubemq cluster resume",
            "kubemq backup save backups --keep 7 --management localhost:8080",
            "kubemq backup verify - --output json",
            "kubemq backup restore a.backup --data d",
            "kubemq bindings try a {} --management localhost:8080",
            "kubemq e s a hello",
            "kubemq events sub a.> -g g",
            "kubemq cmd s a hello -o 5",
            "kubemq query rec a -a",
            "kubemq bench qry --in-flight 1",
            "kubemq es s orders hello",
            "kubemq events_store rec orders --start-first",
            "kubemq config p --output json",
            "kubemq config check",
            "kubemq config check config.yaml --set grpc.port=1",
            "kubemq config example",
            "kubemq config reference",
            "kubemq doctor --data d --output json",
            "kubemq doctor --files-only",
            "kubemq doctor --config config.yaml",
            "kubemq version",
            "kubemq doctor export --data d --channel a --channel b",
            "kubemq tls create --directory d --host a --client b",
            "kubemq token create orders --ttl 1h --config server.yaml",
            "kubemq completion bash",
            "kubemq man --directory d",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
        assert!(Cli::try_parse_from(["kubemq", "serv"]).is_err());
        for version in ["-v", "-V", "--version"] {
            let error = Cli::try_parse_from(["kubemq", version]).unwrap_err();
            assert_eq!(error.kind(), clap::error::ErrorKind::DisplayVersion, "{version}");
        }
    }
}
