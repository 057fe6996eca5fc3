//! The grants of user groups.

use axum::response::Response;
use kubemq_access::users::StoredUserGroup;
use kubemq_api::{DryRunQuery, NewUserGroup, Page, UserGroup, UserGroupSpec, UserQuery};
use kubemq_broker::Documents;
use kubemq_formats::document::decode;
use kubemq_management::definitions::{Definitions, Kind, Origin};
use kubemq_management::state::catch_up;
use kubemq_management::users::USER_GROUPS;
use serde::Deserialize;
use serde_json::{Value, json};

use super::definitions::{self, Resource};
use super::extract::{Json, Path, Query};
use super::page::Pager;
use super::routes::{Routes, routes};
use super::users::{check_group_name, describe_grants, matches_search, parse_grants};
use super::{Call, Problem};

pub(super) fn routes() -> Routes {
    routes! {
        get "/user-groups" => list_user_groups,
        get "/user-groups/{name}" => get_user_group,
        put "/user-groups/{name}" => put_user_group,
        delete "/user-groups/{name}" => delete_user_group,
    }
}

#[derive(Deserialize)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct UserGroupPath {
    /// The group's name, as its users list it.
    name: String,
}

/// Lists the user groups that have been given grants, by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/user-groups",
    tag = "users",
    params(UserQuery),
    security(("token" = ["admin"])),
    responses((status = OK, body = Page<UserGroup>)),
))]
async fn list_user_groups(call: Call, Query(query): Query<UserQuery>) -> Result<Json<Page<UserGroup>>, Problem> {
    call.session.require_admin()?;
    let mut pager = Pager::new(query.limit, query.cursor.as_deref())?;
    let stale = !catch_up(&call.gateway).await;

    let documents = call.management.user_groups.view().documents;
    for (name, _) in documents.list(USER_GROUPS.prefix) {
        if let Some(group) = read(&documents, name)
            && matches_search(&query, name, &[], &group.spec.grants)
        {
            pager.offer(name.to_owned(), group);
        }
        tokio::task::yield_now().await;
    }
    Ok(Json(Page { stale, ..pager.finish() }))
}

/// Returns the grants of a user group.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/user-groups/{name}",
    tag = "users",
    params(UserGroupPath),
    security(("token" = ["admin"])),
    responses((status = OK, body = UserGroup, headers(("ETag" = String, description = "The revision.")))),
))]
async fn get_user_group(call: Call, Path(path): Path<UserGroupPath>) -> Result<Response, Problem> {
    call.session.require_admin()?;
    definitions::get::<UserGroup>(&call, &path.name).await
}

/// Sets the grants of a user group. The loss of a right ends only the calls that need it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    put,
    path = "/user-groups/{name}",
    tag = "users",
    params(
        UserGroupPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the group must have, or `*` for any."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the group must not exist yet."),
    ),
    request_body(content = NewUserGroup, example = json!({
        "spec": {"grants": [{"kind": "queues", "pattern": "shop.>", "rights": ["read", "send"]}]}
    })),
    security(("token" = ["admin"])),
    responses(
        (status = OK, body = UserGroup, description = "It was replaced, was unchanged, or passed the dry run."),
        (status = CREATED, body = UserGroup, description = "It was created."),
    ),
))]
async fn put_user_group(
    call: Call,
    Path(path): Path<UserGroupPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    Json(request): Json<NewUserGroup>,
) -> Result<Response, Problem> {
    definitions::put::<UserGroup>(&call, &path.name, request.spec, dry_run).await
}

/// Deletes the grants of a user group. Its users stay members, for quotas, the policy and `api.admins`.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    delete,
    path = "/user-groups/{name}",
    tag = "users",
    params(
        UserGroupPath,
        DryRunQuery,
        ("If-Match" = Option<String>, Header, description = "The revision that the group must have."),
    ),
    security(("token" = ["admin"])),
    responses((status = OK, body = UserGroup, description = "The group as it was.")),
))]
async fn delete_user_group(
    call: Call,
    Path(path): Path<UserGroupPath>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
) -> Result<Json<UserGroup>, Problem> {
    definitions::delete(&call, &path.name, dry_run).await
}

impl Resource for UserGroup {
    const KIND: &'static Kind = &USER_GROUPS;
    type Spec = UserGroupSpec;

    fn definitions(call: &Call) -> Result<&Definitions, Problem> {
        Ok(&call.management.user_groups)
    }

    async fn find(call: &Call, name: &str) -> Result<Self, Problem> {
        catch_up(&call.gateway).await;

        Ok(read(&call.management.user_groups.view().documents, name).ok_or_else(|| USER_GROUPS.not_found(name))?)
    }

    async fn validate(call: &Call, name: &str, spec: UserGroupSpec, origin: Origin) -> Result<(Value, Self), Problem> {
        check_group_name(name).map_err(|rule| Problem::invalid("name", rule))?;
        let group = StoredUserGroup { grants: parse_grants(call, &spec.grants).await? };

        Ok((json!(group), describe(name, group, origin.revision())))
    }
}

fn read(documents: &Documents, name: &str) -> Option<UserGroup> {
    let key = USER_GROUPS.key(name);
    Some(describe(name, decode(documents, &key).ok()??, Some(documents.revision(&key))))
}

fn describe(name: &str, group: StoredUserGroup, revision: Option<u64>) -> UserGroup {
    UserGroup { name: name.to_owned(), spec: UserGroupSpec { grants: describe_grants(group.grants) }, revision }
}
