//! The fixed limits of this crate, for the list of limits in the manual. Each is defined where it is used.

pub use crate::admission::{DRAIN_TIMEOUT, MAX_CALLS_AWAITING_STARTUP, MAX_CONTROL_REQUEST_BYTES, STARTUP_WAIT};
pub use crate::auth::failures::MAX_DELAYED as MAX_DELAYED_FAILURES;
pub use crate::auth::tokens::{MAX_CACHED_TOKENS, MAX_KEYS};
pub use crate::auth::users::LOGIN_WAIT;
pub use crate::auth::users::checker::MAX_QUEUED_LOGINS;
pub use crate::auth::users::password::MAX_PASSWORD_BYTES;
