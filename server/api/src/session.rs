//! Who the caller is, how to sign in, and the configuration.

use serde::{Deserialize, Serialize};

use crate::ChannelKind;

/// The caller, as the broker sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SessionInfo {
    /// Whether the caller may use the API. If not, it must sign in as `login` says.
    pub authenticated: bool,
    /// The name in the caller's token or certificate.
    pub name: Option<String>,
    /// Whether the caller may do everything.
    pub admin: bool,
    /// Why the caller may only view, and which setting changes that. Null if it may also read or change messages.
    pub view_only: Option<String>,
    /// How to sign in.
    pub login: Login,
    /// The broker's version. Null until the caller is authenticated.
    pub version: Option<String>,
    /// The port of the gRPC API. Null until the caller is authenticated.
    pub grpc_port: Option<u16>,
    /// The port of the REST API. Null if it is disabled, and until the caller is authenticated.
    pub rest_port: Option<u16>,
    /// For a user, a channel that its grants let it send to. It need not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub example_channel: Option<ExampleChannel>,
}

/// A channel for a first message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ExampleChannel {
    /// The kind: `queues` or `events_store`.
    pub kind: ChannelKind,
    /// The name.
    pub name: String,
}

/// The ways to sign in.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Login {
    /// Whether the broker accepts a JWT as a bearer token.
    pub token: bool,
    /// Whether users can log in, with the bearer token `NAME:PASSWORD` or with HTTP Basic.
    #[serde(default)]
    pub password: bool,
    /// The OpenID Connect provider of `api.oidc`. Its ID tokens are sent as bearer tokens.
    pub oidc: Option<OidcLogin>,
}

/// An OpenID Connect provider, for the authorization code flow with PKCE.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct OidcLogin {
    /// The provider's URL.
    pub issuer: String,
    /// The id of the public client.
    pub client_id: String,
    /// The scopes to request, separated by spaces.
    pub scope: String,
}

/// One effective setting of the node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Setting {
    /// The key.
    pub key: String,
    /// The value. Secrets are masked.
    pub value: String,
    /// Where the value came from.
    pub origin: String,
}
