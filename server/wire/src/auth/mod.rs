//! Authentication: who a caller is, by its token, its password or its client certificate.
//!
//! [Admission](crate::admission) calls [`Security`] once per call and passes the [`Authenticated`] to the session,
//! which applies the policy. The program loads the certificates, keys and the policy, and replaces them when they change.
//!
//! Start reading at [`Security::authenticate`], then `tokens` and [`users`].

mod algorithm;
mod caller;
mod encoding;
pub(crate) mod failures;
mod key_list;
mod local_only;
mod login;
mod security;
mod signatures;
pub(crate) mod tokens;
pub mod users;
mod verifier;

pub use self::algorithm::{IssueError, SignatureAlgorithm, sign};
pub use self::caller::{Authenticated, ConnectionInfo};
pub use self::encoding::{decode_if_base64, decode_json_list};
pub use self::failures::AuthFailures;
pub use self::local_only::{LocalOnlyPorts, RemoteCaller};
pub use self::login::LoginOptions;
pub use self::security::{BrowserError, Port, Security, SecuritySettings, TlsForPort};
pub use self::tokens::{CLIENT_ID_CLAIM, TokenRules};
pub use self::verifier::{Refresh, SharedKeys, Verifier};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
