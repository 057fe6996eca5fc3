//! A value that a binding needs after a restart. The local broker keeps it in its replicated state, so it is as durable
//! as any message, and available on whichever node runs the binding.

use std::str::FromStr;

use async_trait::async_trait;

use crate::Failure;

/// Identifies a value: what a binding knows about the thing called `name` on the server at `address`.
#[derive(Clone, Copy, Debug)]
pub struct ValueKey<'a> {
    /// The binding's name.
    pub binding: &'a str,
    /// The server.
    pub address: &'a str,
    /// The channel, stream or session on that server.
    pub name: &'a str,
}

/// The content of a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The value itself, such as an offset.
    pub body: String,
    /// Anything that belongs with it.
    pub metadata: String,
}

/// Parses saved text.
///
/// # Errors
///
/// [`corrupt`] if it does not decode.
pub fn parse<T: FromStr>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(|_| corrupt())
}

/// Returns the failure for a value that does not decode. Starting without it could skip or repeat messages.
#[must_use]
pub fn corrupt() -> Failure {
    Failure::setup("the binding's saved state is corrupt").with_advice("give the binding a new name to start afresh")
}

/// One value. Each save is a commit that every node reacts to, so a binding saves at most a few times per second.
#[async_trait]
pub trait SavedValue: Send + Sync + 'static {
    /// Returns what was last saved, if anything.
    ///
    /// # Errors
    ///
    /// [`Failure`] if it cannot be read now.
    async fn load(&self) -> Result<Option<Content>, Failure>;

    /// Replaces the value. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// [`Failure`] if there is no space for it, or the outcome is unknown.
    async fn save(&self, content: Content) -> Result<(), Failure>;
}
