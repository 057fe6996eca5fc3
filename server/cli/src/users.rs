//! `kubemq users`: shows and changes users, with their passwords, groups and grants.

use std::process::ExitCode;

use kubemq_api::{ChannelKind, NewUser, User, UserGrant, UserSpec};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde_json::json;

use crate::client::Connection;
use crate::client::credentials::read_secret;
use crate::definitions::{Definition, Mode};
use crate::management::{self, Management, RequestError};
use crate::output::{self, CommandOutcome, Failure};

const RIGHTS: [&str; 3] = ["read", "send", "write"];
/// How often a change of groups or grants is tried while others change the same user.
const EDIT_ATTEMPTS: usize = 20;

/// Show and change users, with their passwords and grants
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kubemq users create orders --group shop > orders.password
  kubemq users grant orders queues 'shop.>' read write
  kubemq users grant orders queues billing.invoices send
  kubemq users revoke orders queues billing.invoices
  kubemq users password orders --password @new.password
  kubemq users delete orders

A user logs in with the token NAME:PASSWORD. These commands need an admin.

Exit codes: 0 success, 1 rejected or unreachable, 2 usage error.")]
pub struct Users {
    #[command(subcommand)]
    command: UsersCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, clap::Subcommand)]
enum UsersCommand {
    /// List the users, except the admin of the configuration
    #[command(visible_alias = "l")]
    List,
    /// Show one user
    #[command(visible_alias = "show")]
    Get {
        /// The user
        name: String,
    },
    /// Create a user, who has no rights yet
    Create {
        #[command(flatten)]
        login: Login,
        /// A group of the user; may be repeated
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
        groups: Vec<String>,
    },
    /// Change a user's password, and end its connections
    Password(Login),
    /// Give a user rights on channels
    Grant {
        #[command(flatten)]
        scope: Scope,
        /// The rights; write includes send, and also allows purging, pausing and deleting
        #[arg(required = true, value_name = "RIGHT", value_parser = RIGHTS)]
        rights: Vec<String>,
    },
    /// Take a grant or some of its rights away, and end the user's connections
    Revoke {
        #[command(flatten)]
        scope: Scope,
        /// The rights [default: all]
        #[arg(value_name = "RIGHT", value_parser = RIGHTS)]
        rights: Vec<String>,
    },
    /// Add a user to a group
    Join(Membership),
    /// Remove a user from a group, and end its connections
    Leave(Membership),
    /// Delete a user, and end its connections
    Delete {
        /// The user
        name: String,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Login {
    /// The user, whose name is also its client id
    name: String,
    /// The password, or @FILE to read it from a file [default: generate one and print it]
    #[arg(long, value_name = "PASSWORD")]
    password: Option<String>,
}

/// Names a grant.
#[derive(Debug, clap::Args)]
struct Scope {
    /// The user
    name: String,
    /// The kind of the channels: queues, events_store (also Kafka topics), events, commands or queries
    #[arg(value_parser = channel_kind)]
    kind: ChannelKind,
    /// A channel's name, with * for one segment or a final > for the rest; quote it for the shell
    pattern: String,
}

#[derive(Debug, clap::Args)]
struct Membership {
    /// The user
    name: String,
    /// The group
    group: String,
}

impl Users {
    /// Runs the command and returns the exit code of the process.
    #[must_use]
    pub fn run(self) -> ExitCode {
        management::run(self.connection, async |broker| {
            match self.command {
                UsersCommand::List => list(broker).await?,
                UsersCommand::Get { name } => definition(broker, &name).show().await?,
                UsersCommand::Create { login, groups } => {
                    login.store(UserSpec { groups, grants: Vec::new() }, None, broker).await?;
                }
                UsersCommand::Password(login) => {
                    let user: User = definition(broker, &login.name).get().await?;
                    login.store(user.spec, user.revision, broker).await?;
                }
                UsersCommand::Grant { scope, rights } => {
                    edit(broker, &scope.name, |spec| Ok(scope.grant(spec, rights.clone()))).await?;
                    crate::hints::check_wildcards(&scope.pattern);
                }
                UsersCommand::Revoke { scope, rights } => {
                    edit(broker, &scope.name, |spec| scope.revoke(spec, &rights)).await?;
                }
                UsersCommand::Join(member) => edit(broker, &member.name, |spec| Ok(member.join(spec))).await?,
                UsersCommand::Leave(member) => edit(broker, &member.name, |spec| member.leave(spec)).await?,
                UsersCommand::Delete { name, yes } => delete(broker, &name, yes).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

fn channel_kind(text: &str) -> Result<ChannelKind, &'static str> {
    serde_json::from_value(json!(text)).map_err(|_| "use queues, events_store, events, commands or queries")
}

fn definition<'a>(broker: &'a Management, name: &str) -> Definition<'a> {
    Definition::new(broker, "users", name)
}

async fn list(broker: &Management) -> Result<(), Failure> {
    let all: Vec<User> = broker.list("/api/v1/users", usize::MAX).await?;
    if let Some(user) = all.first() {
        warn_if_disabled(user);
    }

    let header = ["NAME", "ADMIN", "GROUPS", "GRANTS"];
    Ok(output::items(broker.output(), &all, &header, "there are no users; see `kubemq users --help`", |user| {
        let admin = if user.status.admin { "yes" } else { "no" };
        vec![user.name.clone(), admin.to_owned(), user.spec.groups.join(","), format_grants(&user.spec)]
    })?)
}

/// Changes a user's groups or grants. Starts over if the user has changed since it was read.
async fn edit(
    broker: &Management,
    name: &str,
    change: impl Fn(UserSpec) -> Result<UserSpec, String>,
) -> Result<(), Failure> {
    for _ in 0..EDIT_ATTEMPTS {
        let before: User = definition(broker, name).get().await?;
        let request = NewUser { spec: change(before.spec).map_err(Failure::Failed)?, password: None };

        match definition(broker, name).put::<User>(&request, Mode::at(before.revision)).await {
            Err(RequestError::Rejected(problem)) if problem.status == 412 => {}
            result => return show_edit(broker, &result?, before.revision),
        }
    }

    Err(Failure::Failed(format!("others keep changing the user {name}, so nothing was done; try again")))
}

fn show_edit(broker: &Management, user: &User, old_revision: Option<u64>) -> Result<(), Failure> {
    warn_if_disabled(user);

    let name = &user.name;
    let change = if user.revision == old_revision { "unchanged" } else { "changed" };
    let groups =
        if user.spec.groups.is_empty() { String::new() } else { format!(" ({})", user.spec.groups.join(", ")) };
    let text = format!("user {name}{groups} {change}: {}", format_grants(&user.spec));
    Ok(output::result(broker.output(), &json!({"change": change, "user": user}), text)?)
}

async fn delete(broker: &Management, name: &str, is_confirmed: bool) -> Result<(), Failure> {
    let user: User = definition(broker, name).delete(Mode::DRY_RUN).await?;
    output::announce(&format!("This will delete the user {name} and end its connections."), is_confirmed)?;

    definition(broker, name).delete::<User>(Mode::at(user.revision)).await?;
    Ok(output::result(broker.output(), &json!({"deleted": name}), format_args!("user {name} deleted"))?)
}

impl Login {
    /// Stores the user with its password. Without a `revision`, the user must be new.
    async fn store(&self, spec: UserSpec, revision: Option<u64>, broker: &Management) -> Result<(), Failure> {
        let name = &self.name;
        let password = match &self.password {
            Some(given) => read_secret(given, "the password")?,
            None => generate_password()?,
        };

        let request = NewUser { spec, password: Some(password.clone()) };
        let user = match definition(broker, name).put::<User>(&request, Mode::at(revision.or(Some(0)))).await {
            Err(RequestError::Rejected(problem)) if problem.status == 412 && revision.is_none() => {
                let advice = format!("the user {name} already exists; `kubemq users password` changes its password");
                return Err(Failure::Failed(advice));
            }
            result => result?,
        };
        warn_if_disabled(&user);
        if revision.is_none() && user.status.admin {
            output::note(format_args!("{name} is an admin, because `api.admins` lists its name or one of its groups"));
        }

        let change = match revision {
            None => "created",
            Some(_) if user.revision == revision => "unchanged",
            Some(_) => "changed",
        };
        let mut view = json!({"change": change, "user": user});
        if self.password.is_some() {
            return Ok(output::result(broker.output(), &view, format_args!("user {name} {change}"))?);
        }

        // Standard output has only the password, so that it can be redirected to a file.
        output::note(format_args!("user {name} {change}; its password is printed only this once"));
        view["password"] = json!(password);
        Ok(output::result(broker.output(), &view, password)?)
    }
}

impl Scope {
    fn names(&self, grant: &UserGrant) -> bool {
        grant.kind == self.kind && grant.pattern == self.pattern
    }

    fn grant(&self, mut spec: UserSpec, rights: Vec<String>) -> UserSpec {
        match spec.grants.iter().position(|grant| self.names(grant)) {
            Some(index) => spec.grants[index].rights.extend(rights),
            None => spec.grants.push(UserGrant { kind: self.kind, pattern: self.pattern.clone(), rights }),
        }
        spec
    }

    /// Removes `rights` from the grant, or the whole grant if none is named.
    fn revoke(&self, mut spec: UserSpec, rights: &[String]) -> Result<UserSpec, String> {
        let named = spec.grants.iter().filter(|grant| self.names(grant));
        let held: Vec<&str> = named.flat_map(|grant| &grant.rights).map(String::as_str).collect();
        let is_revoked = |right: &str| rights.is_empty() || rights.iter().any(|revoked| revoked == right);

        if is_revoked("send") && held.contains(&"write") && !is_revoked("write") {
            return Err("the grant has the right write, which includes send: revoke write".to_owned());
        }
        if !held.into_iter().any(is_revoked) {
            return Err(format!("the user {} has no such grant; it has {}", self.name, format_grants(&spec)));
        }

        for grant in spec.grants.iter_mut().filter(|grant| self.names(grant)) {
            grant.rights.retain(|right| !is_revoked(right));
        }
        spec.grants.retain(|grant| !grant.rights.is_empty());
        Ok(spec)
    }
}

impl Membership {
    fn join(&self, mut spec: UserSpec) -> UserSpec {
        if !spec.groups.contains(&self.group) {
            spec.groups.push(self.group.clone());
        }
        spec
    }

    fn leave(&self, mut spec: UserSpec) -> Result<UserSpec, String> {
        if !spec.groups.contains(&self.group) {
            return Err(format!("the user {} is not in the group {}", self.name, self.group));
        }

        spec.groups.retain(|group| *group != self.group);
        Ok(spec)
    }
}

/// Returns 128 random bits as hexadecimal digits, which need no quoting in a shell or a URL.
fn generate_password() -> Result<String, Failure> {
    let mut bytes = [0; size_of::<u128>()];
    let failed = |_| Failure::Failed("could not generate a password: give one with --password".to_owned());
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;

    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

fn warn_if_disabled(user: &User) {
    if !user.status.enabled {
        output::note(format_args!(
            "warning: logins and grants have no effect until the broker has `authentication.enable` and \
             `authentication.users`"
        ));
    }
}

/// Formats grants as the arguments of `grant`.
fn format_grants(spec: &UserSpec) -> String {
    if spec.grants.is_empty() {
        return "no grants".to_owned();
    }

    let format = |grant: &UserGrant| format!("{} {} {}", grant.kind.name(), grant.pattern, grant.rights.join(" "));
    spec.grants.iter().map(format).collect::<Vec<_>>().join("; ")
}
