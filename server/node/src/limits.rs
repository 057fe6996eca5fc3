//! The fixed limits of a node, for the list of limits in the manual. Each is defined where it is used.
#![expect(missing_docs, reason = "each constant is documented where it is defined")]

pub mod serve {
    pub use crate::serve::{LINK_SILENCE_TIMEOUT, MAX_WAITING};
}

pub mod service {
    pub use crate::health::service::{CATCH_UP_TIMEOUT, FAILOVER_TIMEOUT, OUT_OF_SERVICE_TIMEOUT};
}
