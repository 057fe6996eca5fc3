//! Users: listing them, and changing their passwords, groups and grants.

use axum::http::StatusCode;
use axum::response::Response;
use kubemq_access::Authenticated;
use kubemq_access::users::{ADMIN, Password, StoredUser, Users, Verifiers};
use kubemq_api::{ChannelKind, DryRunQuery, NewUser, Page, User, UserGrant, UserQuery, UserSpec, UserStatus};
use kubemq_api_codec::time;
use kubemq_broker::{Documents, Feature};
use kubemq_formats::document::decode;
use kubemq_management::definitions::{Definitions, Kind, Origin};
use kubemq_management::state::{catch_up, require_feature};
use kubemq_management::users::{MAX_GRANTS, MAX_GROUPS, MAX_NAME_BYTES, USERS};
use kubemq_policy::access::Grant;
use serde::Deserialize;
use serde_json::{Value, json};

use super::definitions::{self, Resource};
use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem};
use crate::access::SOCKET_CLIENT;
use crate::describe::api_kind;

pub(super) fn routes() -> Routes {
    routes! {
        get "/users" => list_users,
        get "/users/{name}" => get_user,
        put "/users/{name}" => put_user,
        delete "/users/{name}" => delete_user,
        delete "/users/{name}/previous-password" => retire_previous_password,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct UserPath {
    /// The user's name: ASCII letters, digits and `-_.@`, starting with a letter or digit.
    name: String,
}

/// Lists the stored users by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/users",
    tag = "users",
    params(UserQuery),
    security(("token" = ["admin"])),
    responses((status = OK, body = Page<User>)),
))]
async fn list_users(call: Call, Query(query): Query<UserQuery>) -> Result<Json<Page<User>>, Problem> {
    call.session.require_admin()?;
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let stale = !catch_up(&call.gateway).await;

    let documents = call.management.users.view().documents;
    for (name, _) in documents.list(USERS.prefix) {
        if let Some(user) = read(&call, &documents, name)
            && matches_search(&query, name, &user.spec.groups, &user.spec.grants)
        {
            pager.offer(name.to_owned(), user);
        }
        tokio::task::yield_now().await;
    }
    Ok(Json(Page { stale, ..pager.finish() }))
}

pub(super) fn matches_search(query: &UserQuery, name: &str, groups: &[String], grants: &[UserGrant]) -> bool {
    let Some(search) = &query.search else { return true };
    let search = search.trim().to_lowercase();

    let others = groups.iter().chain(grants.iter().map(|grant| &grant.pattern));
    others.map(String::as_str).chain([name]).any(|text| text.to_lowercase().contains(&search))
}

/// Returns a user, without its password.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/users/{name}",
    tag = "users",
    params(UserPath),
    security(("token" = ["admin"])),
    responses((status = OK, body = User, headers(("ETag" = String, description = "The revision.")))),
))]
async fn get_user(call: Call, Path(path): Path<UserPath>) -> Result<Response, Problem> {
    call.session.require_admin()?;
    definitions::get::<User>(&call, &path.name).await
}

/// Creates or replaces a user. The loss of a right ends only the calls that need it. A new password ends the connections
/// of the old one on every node, unless `keepPrevious` is set.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    put,
    path = "/users/{name}",
    tag = "users",
    params(
        UserPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the user must have, or `*` for any."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the user must not exist yet."),
    ),
    request_body(content = NewUser, example = json!({
        "spec": {"groups": ["shop"], "grants": [{"kind": "queues", "pattern": "shop.>", "rights": ["read", "send"]}]},
        "password": "optional-on-update"
    })),
    security(("token" = ["admin"])),
    responses(
        (status = OK, body = User, description = "It was replaced, was unchanged, or passed the dry run."),
        (status = CREATED, body = User, description = "It was created."),
    ),
))]
async fn put_user(
    call: Call,
    Path(path): Path<UserPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(request): Json<NewUser>,
) -> Result<Response, Problem> {
    definitions::put::<User>(&call, &path.name, request, dry_run).await
}

/// Deletes a user, and ends its connections on every node.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/users/{name}",
    tag = "users",
    params(
        UserPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the user must have."),
    ),
    security(("token" = ["admin"])),
    responses((status = OK, body = User, description = "The user as it was.")),
))]
async fn delete_user(
    call: Call,
    Path(path): Path<UserPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
) -> Result<Json<User>, Problem> {
    call.session.require_admin()?;
    check_is_not_admin(&path.name)?;
    check_keeps_an_admin(&call, &path.name).await?;
    definitions::delete(&call, &path.name, dry_run).await
}

/// Retires a user's previous password, and ends the connections that still use it. The others stay.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/users/{name}/previous-password",
    tag = "users",
    params(
        UserPath,
        ("If-Match" = Option<String>, Header, description = "The revision that the user must have."),
    ),
    security(("token" = ["admin"])),
    responses((status = OK, body = User)),
))]
async fn retire_previous_password(call: Call, Path(UserPath { name }): Path<UserPath>) -> Result<Json<User>, Problem> {
    USERS.begin_change(&call.session).await?;
    check_is_not_admin(&name)?;

    let documents = call.management.users.view().documents;
    let revision = documents.revision(&USERS.key(&name));
    let mut user: StoredUser = decode(&documents, &USERS.key(&name))?.ok_or_else(|| USERS.not_found(&name))?;
    definitions::expected_revision(&call, USERS.noun, revision)?;
    let Some(previous) = user.previous.take() else {
        return Err(Problem::conflict(format!("the user `{name}` has only one password, so nothing was done")));
    };
    user.retire(previous);

    call.management.users.put(&call.session, &name, &json!(user), Some(revision)).await?;
    Ok(Json(User::find(&call, &name).await?))
}

impl Resource for User {
    const KIND: &'static Kind = &USERS;
    const KEEPS_STORED_FIELDS: bool = true;
    type Spec = NewUser;

    fn definitions(call: &Call) -> Result<&Definitions, Problem> {
        Ok(&call.management.users)
    }

    async fn find(call: &Call, name: &str) -> Result<Self, Problem> {
        check_is_not_admin(name)?;
        catch_up(&call.gateway).await;

        Ok(read(call, &call.management.users.view().documents, name).ok_or_else(|| USERS.not_found(name))?)
    }

    async fn validate(call: &Call, name: &str, request: NewUser, origin: Origin) -> Result<(Value, Self), Problem> {
        let stored = decode(&call.management.users.view().documents, &USERS.key(name))?;
        let user = change(call, name, stored, request).await?;
        if !is_admin(call, name, &user.groups) {
            check_keeps_an_admin(call, name).await?;
        }

        Ok((json!(user), describe(call, name, user, origin.revision())))
    }
}

/// Checks a request, and returns what it makes of the stored user.
pub(super) async fn change(
    call: &Call,
    name: &str,
    stored: Option<StoredUser>,
    request: NewUser,
) -> Result<StoredUser, Problem> {
    check_name(name)?;
    let groups = request.spec.groups;
    check_groups(&groups)?;
    let grants = parse_grants(call, &request.spec.grants).await?;

    let user = match request.password {
        Some(password) => with_password(call, stored, &password, request.keep_previous).await?,
        None => stored.ok_or_else(|| Problem::invalid("/password", "is required for a new user"))?,
    };
    Ok(StoredUser { groups, grants, ..user })
}

/// Returns a user who cannot log in until it gets a password.
pub(super) fn without_password(call: &Call) -> Result<StoredUser, Problem> {
    let verifiers = Verifiers::without_password();
    let verifiers = verifiers.map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;

    Ok(new_user(verifiers, time::format(call.now())))
}

fn new_user(verifiers: Verifiers, password_changed_at: String) -> StoredUser {
    StoredUser {
        groups: Vec::new(),
        grants: Vec::new(),
        verifiers,
        password_changed_at,
        previous: None,
        retired: Vec::new(),
    }
}

/// Returns a user that has this password. If it is the current one, nothing changes, and so no connection ends.
async fn with_password(
    call: &Call,
    stored: Option<StoredUser>,
    password: &str,
    keeps_previous: bool,
) -> Result<StoredUser, Problem> {
    let password = Password::new(password).map_err(|rule| Problem::invalid("/password", rule.to_string()))?;
    let now = time::format(call.now());

    let derive = move || change_password(stored, &password, keeps_previous, now);
    let user = call.blocking("key derivation", derive).await??;
    if user.previous.is_some() {
        require_feature(&call.session, Feature::PreviousPasswords).await?;
    }
    Ok(user)
}

fn change_password(
    stored: Option<StoredUser>,
    password: &Password,
    keeps_previous: bool,
    password_changed_at: String,
) -> Result<StoredUser, Problem> {
    let with_new_salt =
        || Verifiers::new(password).map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()));
    let Some(mut user) = stored.filter(|user| user.verifiers.has_password()) else {
        return Ok(new_user(with_new_salt()?, password_changed_at));
    };
    if user.verifiers.matches(password) {
        return Ok(user);
    }

    let verifiers = match user.previous.take() {
        // Going back to the previous password keeps the connections that use it.
        Some(previous) if previous.matches(password) => previous,
        Some(_) if keeps_previous => {
            let advice = "the user has two passwords already; first retire the previous one, with `kubemq users \
                retire-password`";
            return Err(Problem::conflict(advice));
        }
        Some(previous) => {
            user.retire(previous);
            with_new_salt()?
        }
        None if keeps_previous => user.verifiers.beside(password),
        None => with_new_salt()?,
    };

    let replaced = std::mem::replace(&mut user.verifiers, verifiers);
    if keeps_previous {
        user.previous = Some(replaced);
    } else {
        user.retire(replaced);
    }
    Ok(StoredUser { password_changed_at, ..user })
}

/// Rejects a password that a newer one has replaced, so that an outdated file does not bring back one that has leaked.
pub(super) async fn check_is_not_replaced(call: &Call, user: StoredUser, password: &str) -> Result<(), Problem> {
    let password = Password::new(password).map_err(|rule| Problem::invalid("/password", rule.to_string()))?;

    if call.blocking("key derivation", move || user.has_replaced(&password)).await? {
        let detail = "was replaced by a newer one: give the file the current password, or leave the password out";
        return Err(Problem::invalid("/password", detail));
    }
    Ok(())
}

/// Rejects a change that takes the admin role from the user `name`, if that is the caller and no other admin is known.
/// Any other caller is an admin itself, and remains one.
async fn check_keeps_an_admin(call: &Call, name: &str) -> Result<(), Problem> {
    let is_caller = call.session.caller.access.user().is_some_and(|caller| **caller == *name);
    if !is_caller || call.shared.admission.security.users().is_some_and(Users::has_admin) {
        return Ok(());
    }

    USERS.begin_change(&call.session).await?;
    let documents = call.management.users.view().documents;
    let others = documents.list(USERS.prefix).filter(|(other, _)| *other != name);
    if others.filter_map(|(other, _)| read(call, &documents, other)).any(|it| it.status.admin && !it.needs_password) {
        return Ok(());
    }

    Err(Problem::conflict(format!(
        "`{name}` is the last admin among the users that can log in, and cannot remove itself; first make another user \
         an admin"
    )))
}

fn is_admin(call: &Call, name: &str, groups: &[String]) -> bool {
    let caller = Authenticated { client: Some(name.into()), groups: groups.into(), ..Default::default() };

    call.shared.admission.security.is_listed_admin(&caller)
}

fn check_is_not_admin(name: &str) -> Result<(), Problem> {
    if name == ADMIN {
        let detail = "the user `admin` is defined by `authentication.adminPassword` in each node's configuration";
        return Err(Problem::conflict(detail));
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), Problem> {
    check_is_not_admin(name)?;
    if name == SOCKET_CLIENT {
        return Err(Problem::invalid("name", "stands for the admin socket in the audit trail: choose another"));
    }

    let is_valid = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
    if !is_valid {
        let rule = format!(
            "must have 1 to {MAX_NAME_BYTES} ASCII letters, digits and `-_.@`, and start with a letter or digit"
        );
        return Err(Problem::invalid("name", rule));
    }
    Ok(())
}

fn check_groups(groups: &[String]) -> Result<(), Problem> {
    if groups.len() > MAX_GROUPS {
        return Err(Problem::invalid("/spec/groups", format!("must have at most {MAX_GROUPS} groups")));
    }

    for (index, group) in groups.iter().enumerate() {
        check_group_name(group).map_err(|rule| Problem::invalid(format!("/spec/groups/{index}"), rule))?;
    }
    Ok(())
}

/// Returns the rule that the name of a group breaks.
pub(super) fn check_group_name(group: &str) -> Result<(), String> {
    if group.is_empty() || group.len() > MAX_NAME_BYTES || group.contains(|it: char| it.is_control() || it == ',') {
        return Err(format!("must have 1 to {MAX_NAME_BYTES} bytes, without commas and control characters"));
    }
    if group.starts_with("group:") {
        return Err("must be the group's name, without `group:`".to_owned());
    }
    Ok(())
}

pub(super) async fn parse_grants(call: &Call, grants: &[UserGrant]) -> Result<Vec<Grant>, Problem> {
    if grants.len() > MAX_GRANTS {
        let rule = format!("must have at most {MAX_GRANTS} grants: cover several channels with a pattern");
        return Err(Problem::invalid("/spec/grants", rule));
    }

    // Older members could not read the user.
    if grants.iter().any(|grant| grant.kind == ChannelKind::Exchanges) {
        require_feature(&call.session, Feature::Topology).await?;
    }

    let parsed = grants.iter().enumerate().map(|(index, grant)| {
        Grant::parse(grant.kind.name(), &grant.pattern, &grant.rights)
            .map_err(|error| Problem::invalid(format!("/spec/grants/{index}"), error.to_string()))
    });
    parsed.collect()
}

fn read(call: &Call, documents: &Documents, name: &str) -> Option<User> {
    let key = USERS.key(name);
    Some(describe(call, name, decode(documents, &key).ok()??, Some(documents.revision(&key))))
}

fn describe(call: &Call, name: &str, user: StoredUser, revision: Option<u64>) -> User {
    let enabled = call.shared.admission.security.users().is_some();

    User {
        name: name.to_owned(),
        status: UserStatus { enabled, admin: is_admin(call, name, &user.groups) },
        spec: UserSpec { groups: user.groups, grants: describe_grants(user.grants) },
        revision,
        password_changed_at: user.password_changed_at,
        has_previous_password: user.previous.is_some(),
        needs_password: !user.verifiers.has_password(),
    }
}

pub(super) fn describe_grants(grants: Vec<Grant>) -> Vec<UserGrant> {
    let describe = |grant: Grant| UserGrant {
        kind: api_kind(grant.kind),
        rights: grant.rights.iter().map(|right| right.name().to_owned()).collect(),
        pattern: grant.pattern,
    };

    grants.into_iter().map(describe).collect()
}
