//! What the server's keys add to the [schema](kubemq_schema): units, and how a value is read from its source. The keys
//! themselves are in [`super::keys`].

use kubemq_schema::{Resolver, Tree};

pub(super) use kubemq_schema::Value;
pub use kubemq_schema::{Field as Key, Kind};

pub(super) const KIB: u64 = 1024;
pub(super) const MIB: u64 = 1024 * KIB;
pub(super) const GIB: u64 = 1024 * MIB;
/// The largest value of the API's integer fields.
pub(super) const I32_MAX: u64 = i32::MAX as u64;
pub(super) const I64_MAX: u64 = i64::MAX as u64;

/// Returns whether an empty value means that the key is not set. KubeMQ writes every key to its file, and unset ones as
/// `""`. An empty switch or data directory stays an error, because its default may be less safe than what was meant.
pub(super) fn is_unset_when_empty(key: &Key) -> bool {
    match key.kind {
        Kind::Number { .. } | Kind::Bytes { .. } | Kind::BytesOrAuto { .. } => true,
        Kind::Text => key.default.is_empty(),
        _ => false,
    }
}

/// Returns whether the key's value may contain a secret, and so may refer to a variable or a file.
pub(super) fn takes_references(key: &Key) -> bool {
    key.secret || matches!(key.kind, Kind::Url)
}

/// Parses a key's value.
///
/// # Errors
///
/// A message that is meant to follow the key's name.
pub(super) fn read(key: &Key, tree: &Tree, resolver: &Resolver) -> Result<Value, String> {
    if let (Kind::Sections, Tree::List(_)) = (key.kind, tree) {
        return Value::sections(tree).map_err(|invalid| invalid.message);
    }
    // A variable may hold the contents of a file, as one from a Kubernetes Secret does.
    let decode = |text: String| kubemq_schema::text::decode(text.as_bytes());
    let mut text = decode(tree.text())?.trim().to_owned();
    if takes_references(key) && !text.is_empty() {
        text = decode(resolver.resolve(&key.secret(), &Tree::Value(text)).map_err(|error| error.to_string())?)?;
        // An empty secret counts as not set, which would turn its protection off.
        if text.trim().is_empty() {
            return Err("refers to a variable or file that is empty".to_owned());
        }
    }
    key.require_unit(&text)?;
    key.parse(text.trim()).map_err(|invalid| invalid.message)
}
