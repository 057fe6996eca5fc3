//! A whole node: a replica with its maintenance, a gateway, membership and health checks. It starts them in dependency
//! order and stops them in reverse.
//!
//! A node opens no socket, names no client protocol and has no global state: a process runs one node, and the simulation
//! runs several. Ports add their tasks and link requests to an [`OpenedNode`].
//!
//! Start reading at [`Node::open`].
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`limits`], `testing` | The limits, for the manual; a node in memory, for tests |
//! | `start` | Opens the files and starts the components |
//! | `node` | A running node, and how it stops |
//! | `endpoint`, `options` | Receives the calls of other nodes; the settings |
//! | `serve`, `health` | Serves the links of other nodes; detects a node that does not do its work |
//! | [`membership`] | Which cluster the node belongs to, and how it becomes and stays a member |
//! | `documents`, `error` | Checks replicated documents; why a node did not start |

mod documents;
mod endpoint;
mod error;
mod health;
pub mod limits;
pub mod membership;
mod node;
mod options;
mod serve;
mod start;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use self::documents::check_document;
pub use self::endpoint::Endpoint;
pub use self::error::StartError;
pub use self::node::Node;
pub use self::options::{Formation, NodeResources, Options};
pub use self::serve::RequestHandler;
pub use self::start::OpenedNode;
