//! Decides which calls the node takes, and who their callers are.
//!
//! A protocol implements [`port::Port`]. It describes each call as an [`IncomingCall`], which has [`Credentials`] and a
//! [`CallClass`]. [`Admission`] turns that into a session of the gateway, which checks the caller's permissions.
//!
//! This crate knows no wire format, and depends on no HTTP or gRPC library. It loads nothing: `kubemq_security` provides
//! the certificates, the keys and the policy.
//!
//! Start reading at [`Admission::admit`], then [`Security::authenticate`].

mod admission;
mod auth;
pub mod limits;
pub mod port;

pub use self::admission::{
    Admission, CallClass, CallGuard, Connections, InProgress, IncomingCall, OpenConnection, Phase,
};
pub use self::auth::{
    Audience, AuthFailures, Authenticated, ConnectionInfo, Credentials, LocalOnlyPorts, LoginOptions, PortKind,
    RemoteCaller, Security, SecuritySettings, TlsForPort,
};

/// Signs and verifies tokens, and decodes their keys.
pub mod tokens {
    pub use crate::auth::algorithm::{SignatureAlgorithm, UnknownAlgorithm};
    pub use crate::auth::tokens::TokenRules;
    pub use crate::auth::{
        CLIENT_ID_CLAIM, IssueError, Refresh, SharedKeys, Verifier, decode_if_base64, decode_json_list, sign,
    };
}

/// The users who log in with a password.
pub mod users {
    pub use crate::auth::users::{
        ADMIN, NoRandomness, Password, ScramExchange, ScramHash, StoredUser, StoredUserGroup, Users, Verifiers,
        plain_token,
    };
}
