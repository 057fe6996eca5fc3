//! A mistake in the definition of a binding, and where it is.

use std::fmt;

/// A mistake. Its `Display` is the form for files; the API turns its [`Location`] into a JSON pointer instead.
pub(super) struct Problem {
    /// The part of the definition, such as ``binding `orders`, source http``.
    pub(super) context: String,
    pub(super) location: Location,
    pub(super) text: String,
    /// What follows the location, with its own punctuation.
    pub(super) hint: String,
}

/// Where a mistake is. Keys are identified by their lines.
#[derive(Clone)]
pub(super) enum Location {
    /// In the binding as a whole.
    Binding,
    /// At a key.
    Key(usize),
    /// At the second key, which repeats the first.
    Repeated(usize, usize),
    /// At a key with this name that is missing next to a key.
    MissingBeside(usize, String),
    /// At a path that is missing below a key.
    MissingBelow(usize, String),
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}{}{}", self.context, self.text, self.location, self.hint)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Binding => Ok(()),
            Self::Repeated(first, second) => write!(formatter, ", in lines {first} and {second}"),
            Self::Key(line) | Self::MissingBeside(line, _) | Self::MissingBelow(line, _) => {
                write!(formatter, " (line {line})")
            }
        }
    }
}
