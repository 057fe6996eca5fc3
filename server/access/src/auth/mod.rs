//! Authentication: who a caller is, by its token, its password or its client certificate.
//!
//! A port turns what its protocol carries into [`Credentials`]. [Admission](crate::admission) passes them to [`Security`]
//! once per call, and the [`Authenticated`] to the session, which applies the policy. The program loads the certificates,
//! keys and the policy, and replaces them when they change.
//!
//! Start reading at [`Security::authenticate`], then `tokens` and [`users`].

pub(crate) mod algorithm;
mod caller;
mod credentials;
mod encoding;
pub(crate) mod failures;
mod key_list;
mod local_only;
mod login;
mod port_kind;
mod security;
mod signatures;
pub(crate) mod tokens;
pub(crate) mod users;
mod verifier;

pub(crate) use self::algorithm::SignatureAlgorithm;
pub use self::algorithm::{IssueError, sign};
pub use self::caller::{Authenticated, ConnectionInfo};
pub use self::credentials::Credentials;
pub(crate) use self::credentials::NameAndPassword;
pub use self::encoding::{decode_if_base64, decode_json_list};
pub use self::failures::AuthFailures;
pub use self::local_only::{LocalOnlyPorts, RemoteCaller};
pub use self::login::LoginOptions;
pub use self::port_kind::{Audience, PortKind};
pub use self::security::{Security, SecuritySettings, TlsForPort};
pub use self::tokens::CLIENT_ID_CLAIM;
pub(crate) use self::tokens::TokenRules;
pub use self::verifier::{Refresh, SharedKeys, Verifier};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
