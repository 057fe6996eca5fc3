//! Users: listing them, and changing their passwords, groups and grants.

use axum::http::StatusCode;
use axum::response::Response;
use kubemq_api::{DryRunQuery, NewUser, Page, PageQuery, User, UserGrant, UserSpec, UserStatus};
use kubemq_broker::Documents;
use kubemq_management::definitions::{Definitions, Kind, Origin};
use kubemq_management::state::catch_up;
use kubemq_management::users::{MAX_GRANTS, MAX_GROUPS, MAX_NAME_BYTES, USERS};
use kubemq_node::catalog::decode;
use kubemq_node::policy::grants::Grant;
use kubemq_wire::auth::Authenticated;
use kubemq_wire::auth::users::{ADMIN, Password, StoredUser, Verifiers};
use serde::Deserialize;
use serde_json::{Value, json};

use super::definitions::{self, Resource};
use super::extract::{Json, Path, Query, api_kind};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::{Call, Problem, time};
use crate::admin::access::SOCKET_CLIENT;

pub(super) fn routes() -> Routes {
    routes! {
        get "/users" => list_users,
        get "/users/{name}" => get_user,
        put "/users/{name}" => put_user,
        delete "/users/{name}" => delete_user,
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
    params(PageQuery),
    security(("token" = ["admin"])),
    responses((status = OK, body = Page<User>)),
))]
async fn list_users(call: Call, Query(query): Query<PageQuery>) -> Result<Json<Page<User>>, Problem> {
    call.session.require_admin()?;
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let stale = !catch_up(&call.gateway).await;

    let documents = call.management.users.view().documents;
    for (name, _) in documents.list(USERS.prefix) {
        if let Some(user) = read(&call, &documents, name) {
            pager.offer(name.to_owned(), user);
        }
    }
    Ok(Json(Page { stale, ..pager.finish() }))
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

/// Creates or replaces a user. A new password, or the loss of a right or group, ends its connections on every node.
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
    definitions::delete(&call, &path.name, dry_run).await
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
        check_name(name)?;
        let groups = request.spec.groups;
        check_groups(&groups)?;
        let grants = parse_grants(&request.spec.grants)?;

        let stored: Option<StoredUser> = decode(&call.management.users.view().documents, &USERS.key(name));
        let user = match request.password {
            Some(password) => with_password(call, stored, &password).await?,
            None => stored.ok_or_else(|| Problem::invalid("/password", "is required for a new user"))?,
        };

        let user = StoredUser { groups, grants, ..user };
        Ok((json!(user), describe(call, name, user, origin.revision())))
    }
}

/// Returns a user that has this password. If it is the stored one, nothing changes, and so no connection ends.
async fn with_password(call: &Call, stored: Option<StoredUser>, password: &str) -> Result<StoredUser, Problem> {
    let password = Password::new(password).map_err(|rule| Problem::invalid("/password", rule))?;
    let password_changed_at = time::format(call.now());

    let derive = move || match stored {
        Some(user) if user.verifiers.matches(&password) => Ok(user),
        _ => Verifiers::new(&password).map(|verifiers| StoredUser {
            groups: Vec::new(),
            grants: Vec::new(),
            verifiers,
            password_changed_at,
        }),
    };
    let derived = call.blocking("key derivation", derive).await?;
    derived.map_err(|error| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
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
        let field = format!("/spec/groups/{index}");
        if group.is_empty() || group.len() > MAX_NAME_BYTES || group.contains(|it: char| it.is_control() || it == ',') {
            let rule = format!("must have 1 to {MAX_NAME_BYTES} bytes, without commas and control characters");
            return Err(Problem::invalid(field, rule));
        }
        if group.starts_with("group:") {
            return Err(Problem::invalid(field, "must be the group's name, without `group:`"));
        }
    }
    Ok(())
}

fn parse_grants(grants: &[UserGrant]) -> Result<Vec<Grant>, Problem> {
    if grants.len() > MAX_GRANTS {
        let rule = format!("must have at most {MAX_GRANTS} grants: cover several channels with a pattern");
        return Err(Problem::invalid("/spec/grants", rule));
    }

    let parsed = grants.iter().enumerate().map(|(index, grant)| {
        Grant::parse(grant.kind.name(), &grant.pattern, &grant.rights)
            .map_err(|reason| Problem::invalid(format!("/spec/grants/{index}"), reason))
    });
    parsed.collect()
}

fn read(call: &Call, documents: &Documents, name: &str) -> Option<User> {
    let key = USERS.key(name);
    Some(describe(call, name, decode(documents, &key)?, Some(documents.revision(&key))))
}

fn describe(call: &Call, name: &str, user: StoredUser, revision: Option<u64>) -> User {
    let security = &call.shared.admission.security;
    let caller = Authenticated { client: Some(name.into()), groups: user.groups.clone().into(), ..Default::default() };
    let grants = user.grants.into_iter().map(|grant| UserGrant {
        kind: api_kind(grant.kind),
        rights: grant.rights.iter().map(|right| right.name().to_owned()).collect(),
        pattern: grant.pattern,
    });

    User {
        name: name.to_owned(),
        spec: UserSpec { groups: user.groups, grants: grants.collect() },
        revision,
        status: UserStatus { enabled: security.users().is_some(), admin: security.is_listed_admin(&caller) },
        password_changed_at: user.password_changed_at,
    }
}
