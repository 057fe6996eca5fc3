//! Setting a user's password, and retiring its previous one.

use kubemq_api::{Client, NewUser, User, UserSpec};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde_json::json;

use super::{definition, warn_if_disabled};
use crate::client::credentials::read_secret;
use crate::definitions::Mode;
use crate::management::{Management, Method, RequestError, encode};
use crate::output::{self, Failure, units};

#[derive(Debug, clap::Args)]
pub(super) struct Login {
    /// The user
    name: String,
    /// The password, or @FILE to read it from a file [default: generate one and print it]
    #[arg(long, value_name = "PASSWORD")]
    password: Option<String>,
}

impl Login {
    pub(super) async fn create(&self, groups: Vec<String>, broker: &Management) -> Result<(), Failure> {
        let spec = UserSpec { groups, grants: Vec::new() };

        self.store(NewUser { spec, ..NewUser::default() }, None, broker).await
    }

    pub(super) async fn change(&self, keep_previous: bool, broker: &Management) -> Result<(), Failure> {
        let user: User = definition(broker, &self.name).get().await?;

        self.store(NewUser { spec: user.spec, password: None, keep_previous }, user.revision, broker).await
    }

    /// Stores the user with its password. Without a `revision`, the user must be new.
    async fn store(&self, request: NewUser, revision: Option<u64>, broker: &Management) -> Result<(), Failure> {
        let name = &self.name;
        let password = match &self.password {
            Some(given) => read_secret(given, "the password")?,
            None => generate_password()?,
        };

        let request = NewUser { password: Some(password.clone()), ..request };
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

        if user.has_previous_password {
            output::note(format_args!("the previous password works until `kubemq users retire-password {name}`"));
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

/// Shows the connections that still use a user's previous password, and then retires it.
pub(super) async fn retire(broker: &Management, name: &str, is_confirmed: bool) -> Result<(), Failure> {
    let user: User = definition(broker, name).get().await?;
    if !user.has_previous_password {
        return Err(Failure::Failed(format!("the user {name} has only one password, so nothing was done")));
    }

    let affected: Vec<Client> =
        broker.list(&format!("/api/v1/clients?previousPasswordOf={}", encode(name)), usize::MAX).await?;
    for client in &affected {
        output::note(format_args!("{} at {} still uses the previous password", client.client_id, client.address));
    }
    let count = units::count(affected.len() as u64, "client");
    output::announce(
        &format!("This will retire the previous password of {name}, and disconnect {count}."),
        is_confirmed,
    )?;

    let path = format!("/api/v1/users/{}/previous-password", encode(name));
    let user: User = broker.send_if(Method::DELETE, &path, &json!({}), user.revision).await?;
    let view = json!({"change": "changed", "user": user});
    Ok(output::result(broker.output(), &view, format_args!("the previous password of {name} is retired"))?)
}

/// Returns 128 random bits as hexadecimal digits, which need no quoting in a shell or a URL.
fn generate_password() -> Result<String, Failure> {
    let mut bytes = [0; size_of::<u128>()];
    let failed = |_| Failure::Failed("could not generate a password: give one with --password".to_owned());
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;

    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
