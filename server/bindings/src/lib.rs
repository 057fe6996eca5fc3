//! Runs bindings in this process. Each binding acts as a separate client of the broker, and is defined in a file or
//! through the API. Both may change while the server runs. In a cluster most bindings run on one node, and fail over to
//! another when that node goes down. The engine is in [`kubemq_connectors`].
//!
//! The engine knows nothing of the cluster: where a binding runs, and what it has saved, is decided only here.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | `start` | Assembles the parts, and starts their tasks |
//! | `local`, [`sample`] | What operators and other members see of this node's bindings, and do with them |
//! | `placement` | Which node runs a binding: assignment, [`ownership`], moves, and the loop that applies them |
//! | `definitions`, `adapter` | The bindings of files and of the API; the broker as the engine sees it |
//! | `state`, `requests` | Saved values and the fence of each owner; the requests between members |
//!
//! Start reading at [`start()`], then in `placement`.

mod adapter;
mod definitions;
mod local;
mod placement;
mod requests;
pub mod sample;
mod start;
mod state;

use kubemq_broker::Documents;
use kubemq_formats::document::UnreadableDocument;

pub use self::adapter::{NodeBroker, check, run_driver};
pub use self::definitions::{BINDINGS, Document, open_to_anyone, text};
pub use self::local::{BindingRequests, LocalBindings, PauseError, SkipError, TryError};
pub use self::placement::{Departure, ownership};
pub use self::requests::{NodeBindings, SkipMessage, check_request};
pub use self::start::{Options, start};

/// What the tests of other crates use.
#[doc(hidden)]
pub mod testing {
    pub use crate::state::{BindingState, BindingStore, StateValue};
}

/// The fixed limits of bindings, for the manual.
pub mod limits {
    pub use super::adapter::MAX_FETCH_BYTES;
    pub use super::definitions::MAX_API_BINDINGS;
    pub use super::local::OUTCOME_TIMEOUT as SKIP_TIMEOUT;
    pub use super::state::{MAX_STATE_BYTES, MAX_STATE_DOCUMENTS};
}

/// Reads a document as bindings would. One that they do not read passes.
///
/// # Errors
///
/// If the document is unreadable.
pub fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    if name.starts_with(BINDINGS.prefix) {
        return kubemq_formats::document::check::<Document>(documents, name);
    }
    state::check_document(documents, name)
}
