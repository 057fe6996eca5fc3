//! Decoding the documents of the catalog.
//!
//! A document that does not decode was written by another version, or its type has changed by mistake. It is never taken
//! for a missing one: whatever would act on it stops.

use std::convert::Infallible;
use std::fmt::Display;

use kubemq_broker::Documents;
use serde::de::DeserializeOwned;

/// A stored document that this version cannot read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the stored document `{}` cannot be read: {}", .0.name, .0.cause)]
pub struct UnreadableDocument(Box<Details>);

/// Boxed, because the results of every send have room for the error.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Details {
    name: String,
    cause: String,
}

impl UnreadableDocument {
    fn new(name: &str, cause: impl Display) -> Self {
        Self(Box::new(Details { name: name.to_owned(), cause: cause.to_string() }))
    }

    /// Returns the name of the document.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns what is wrong with it, which may quote its content.
    #[must_use]
    pub fn cause(&self) -> &str {
        &self.0.cause
    }
}

/// Decodes a value that is stored outside the catalog. `name` describes it in the error.
///
/// # Errors
///
/// If it has another shape.
pub fn decode_value<T: DeserializeOwned>(name: &str, value: &[u8]) -> Result<T, UnreadableDocument> {
    serde_json::from_slice(value).map_err(|error| UnreadableDocument::new(name, error))
}

/// Decodes a document. Returns `None` if it is missing.
///
/// # Errors
///
/// If it has another shape.
pub fn decode<T: DeserializeOwned>(documents: &Documents, name: &str) -> Result<Option<T>, UnreadableDocument> {
    decode_with(documents, name, Ok::<T, Infallible>)
}

/// Like [`decode`], for a document whose content `parse` has to accept too.
///
/// # Errors
///
/// If it has another shape, or `parse` fails.
pub fn decode_with<T: DeserializeOwned, U, E: Display>(
    documents: &Documents,
    name: &str,
    parse: impl FnOnce(T) -> Result<U, E>,
) -> Result<Option<U>, UnreadableDocument> {
    let Some(document) = documents.get(name) else { return Ok(None) };
    let content = serde_json::from_slice(&document.value).map_err(|error| UnreadableDocument::new(name, error))?;

    parse(content).map(Some).map_err(|error| UnreadableDocument::new(name, error))
}

/// Checks that a document is missing, or decodes as a `T`.
///
/// # Errors
///
/// As [`decode`].
pub fn check<T: DeserializeOwned>(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    decode::<T>(documents, name).map(drop)
}
