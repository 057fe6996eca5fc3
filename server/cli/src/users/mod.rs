//! `kubemq users`: shows and changes users, with their passwords, groups and grants.

mod grants;
mod passwords;

use std::process::ExitCode;

use kubemq_api::{NewUser, User, UserSpec};
use serde_json::json;

use self::grants::{Scope, format_grants};
use self::passwords::Login;
use crate::client::Connection;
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
  kubemq users grant group:shop queues 'shop.>' read write
  kubemq users grant orders queues billing.invoices send
  kubemq users revoke orders queues billing.invoices
  kubemq users rotate-password orders --password @new.password
  kubemq users retire-password orders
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
    /// List the groups that have grants
    Groups,
    /// Create a user, who has only the rights of its groups
    Create {
        #[command(flatten)]
        login: Login,
        /// A group of the user; may be repeated
        #[arg(long = "group", value_name = "GROUP", value_delimiter = ',')]
        groups: Vec<String>,
    },
    /// Replace a user's passwords at once, and end its connections
    Password(Login),
    /// Give a user a new password, and keep the previous one valid until it is retired
    RotatePassword(Login),
    /// Retire a user's previous password, and end the connections that still use it
    RetirePassword {
        /// The user
        name: String,
        /// Do not ask for confirmation, even on a terminal
        #[arg(long)]
        yes: bool,
    },
    /// Give a user or a group rights on channels
    Grant {
        #[command(flatten)]
        scope: Scope,
        /// The rights; write includes send, and also allows purging, pausing and deleting
        #[arg(required = true, value_name = "RIGHT", value_parser = RIGHTS)]
        rights: Vec<String>,
    },
    /// Take a grant or some of its rights away, and end the calls that need them
    Revoke {
        #[command(flatten)]
        scope: Scope,
        /// The rights [default: all]
        #[arg(value_name = "RIGHT", value_parser = RIGHTS)]
        rights: Vec<String>,
    },
    /// Add a user to a group
    Join(Membership),
    /// Remove a user from a group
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
                UsersCommand::Groups => grants::list_groups(broker).await?,
                UsersCommand::Create { login, groups } => login.create(groups, broker).await?,
                UsersCommand::Password(login) => login.change(false, broker).await?,
                UsersCommand::RotatePassword(login) => login.change(true, broker).await?,
                UsersCommand::RetirePassword { name, yes } => passwords::retire(broker, &name, yes).await?,
                UsersCommand::Grant { scope, rights } => scope.grant(&rights, broker).await?,
                UsersCommand::Revoke { scope, rights } => scope.revoke(&rights, broker).await?,
                UsersCommand::Join(member) => edit_user(broker, &member.name, |spec| Ok(member.join(spec))).await?,
                UsersCommand::Leave(member) => edit_user(broker, &member.name, |spec| member.leave(spec)).await?,
                UsersCommand::Delete { name, yes } => delete(broker, &name, yes).await?,
            }
            Ok(CommandOutcome::Done)
        })
    }
}

fn definition<'a>(broker: &'a Management, name: &str) -> Definition<'a> {
    Definition::new(broker, "users", name)
}

async fn list(broker: &Management) -> Result<(), Failure> {
    let all: Vec<User> = broker.list("/api/v1/users", usize::MAX).await?;
    if let Some(user) = all.first() {
        warn_if_disabled(user);
    }

    let header = ["NAME", "ADMIN", "PASSWORDS", "GROUPS", "GRANTS"];
    Ok(output::items(broker.output(), &all, &header, "there are no users; see `kubemq users --help`", |user| {
        let admin = if user.status.admin { "yes" } else { "no" };
        let passwords = u8::from(!user.needs_password) + u8::from(user.has_previous_password);
        let grants = format_grants(&user.spec.grants);

        vec![user.name.clone(), admin.to_owned(), passwords.to_string(), user.spec.groups.join(","), grants]
    })?)
}

/// Changes a user's groups or grants. Starts over if the user has changed since it was read.
async fn edit_user(
    broker: &Management,
    name: &str,
    change: impl Fn(UserSpec) -> Result<UserSpec, String>,
) -> Result<(), Failure> {
    for _ in 0..EDIT_ATTEMPTS {
        let before: User = definition(broker, name).get().await?;
        let request = NewUser { spec: change(before.spec).map_err(Failure::Failed)?, ..NewUser::default() };

        match definition(broker, name).put::<User>(&request, Mode::at(before.revision)).await {
            Err(RequestError::Rejected(problem)) if problem.status == 412 => {}
            result => return show_edit(broker, &result?, before.revision),
        }
    }

    Err(kept_changing(&format!("the user {name}")))
}

fn kept_changing(what: &str) -> Failure {
    Failure::Failed(format!("others keep changing {what}, so nothing was done; try again"))
}

fn show_edit(broker: &Management, user: &User, old_revision: Option<u64>) -> Result<(), Failure> {
    warn_if_disabled(user);

    let name = &user.name;
    let change = if user.revision == old_revision { "unchanged" } else { "changed" };
    let groups =
        if user.spec.groups.is_empty() { String::new() } else { format!(" ({})", user.spec.groups.join(", ")) };
    let text = format!("user {name}{groups} {change}: {}", format_grants(&user.spec.grants));
    Ok(output::result(broker.output(), &json!({"change": change, "user": user}), text)?)
}

async fn delete(broker: &Management, name: &str, is_confirmed: bool) -> Result<(), Failure> {
    let user: User = definition(broker, name).delete(Mode::DRY_RUN).await?;
    output::announce(&format!("This will delete the user {name} and end its connections."), is_confirmed)?;

    definition(broker, name).delete::<User>(Mode::at(user.revision)).await?;
    Ok(output::result(broker.output(), &json!({"deleted": name}), format_args!("user {name} deleted"))?)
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

fn warn_if_disabled(user: &User) {
    if !user.status.enabled {
        output::note(format_args!(
            "warning: logins and grants have no effect until the broker has `authentication.enable` and \
             `authentication.users`"
        ));
    }
}
