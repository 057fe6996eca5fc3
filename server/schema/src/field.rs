//! The declaration of a setting.
//!
//! ```
//! use kubemq_schema::{Field, Value};
//!
//! const TIMEOUT: Field = Field::number("timeout_seconds", 1, 3600, "request timeout").default("30");
//! assert_eq!(TIMEOUT.parse("2m"), Ok(Value::Number(120)));
//! ```

use crate::quantities::QuantityError;
use crate::{InvalidValue, Kind, Value, quantities};

/// One setting: a key of the server, a property of a binding, source or target, or a key of a request's metadata.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// The name, which is case-insensitive. A key of the server is a dotted path.
    pub name: &'static str,
    /// Other accepted names, mostly from KubeMQ's configuration files and documentation.
    pub aliases: &'static [&'static str],
    /// The environment variables that set it, highest precedence first.
    pub env: &'static [&'static str],
    /// The type and bounds of its value.
    pub kind: Kind,
    /// Whether it must be set.
    pub required: bool,
    /// Whether its value is masked wherever it is displayed.
    pub secret: bool,
    /// Whether it names files or directories of the server, so that `~` is the home directory.
    pub is_path: bool,
    /// Whether it is a duration after which data is deleted, so that a setting must state its unit.
    pub deletes_data: bool,
    /// The default value; empty if there is none.
    pub default: &'static str,
    /// An example value.
    pub example: &'static str,
    /// The description for the manual.
    pub about: &'static str,
    /// The version that introduced it, if the manual shows that.
    pub since: &'static str,
}

impl Field {
    /// A field of any kind.
    #[must_use]
    pub const fn new(name: &'static str, kind: Kind, about: &'static str) -> Self {
        let secret = matches!(kind, Kind::Secret);
        let is_path = matches!(kind, Kind::File | Kind::Directory);
        Self {
            name,
            aliases: &[],
            env: &[],
            kind,
            required: false,
            secret,
            is_path,
            deletes_data: false,
            default: "",
            example: "",
            about,
            since: "",
        }
    }

    /// A string field.
    #[must_use]
    pub const fn text(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Kind::Text, about)
    }

    /// An integer field with inclusive bounds. A name that ends in `_seconds`, `_milliseconds`, `_ms` or `_bytes`
    /// declares the unit, so that values such as `5s` or `4MiB` are accepted. For other names, use [`Field::seconds`]
    /// or [`Field::bytes`].
    ///
    /// # Panics
    ///
    /// If a bound is negative.
    #[must_use]
    pub const fn number(name: &'static str, min: i64, max: i64, about: &'static str) -> Self {
        assert!(0 <= min && min <= max, "the bounds of a field must be in order and not negative");
        let (min, max) = (min.unsigned_abs(), max.unsigned_abs());
        let kind = if ends_with(name, "_bytes") {
            Kind::Bytes { min, max }
        } else if ends_with(name, "_seconds") && !ends_with(name, "_per_seconds") {
            Kind::Number { min, max, unit: "seconds" }
        } else if ends_with(name, "_ms") || ends_with(name, "_milliseconds") {
            Kind::Number { min, max, unit: "milliseconds" }
        } else {
            Kind::Number { min, max, unit: "" }
        };
        Self::new(name, kind, about)
    }

    /// A duration in whole seconds, with inclusive bounds.
    #[must_use]
    pub const fn seconds(name: &'static str, min: u64, max: u64, about: &'static str) -> Self {
        Self::new(name, Kind::Number { min, max, unit: "seconds" }, about)
    }

    /// A size, with inclusive bounds.
    #[must_use]
    pub const fn bytes(name: &'static str, min: u64, max: u64, about: &'static str) -> Self {
        Self::new(name, Kind::Bytes { min, max }, about)
    }

    /// A boolean field, which is false unless another default is set.
    #[must_use]
    pub const fn flag(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Kind::Switch, about)
    }

    /// A field whose value is one of `words`.
    #[must_use]
    pub const fn choice(name: &'static str, words: &'static [&'static str], about: &'static str) -> Self {
        Self::new(name, Kind::Word(words), about)
    }

    /// A comma-separated list of strings.
    #[must_use]
    pub const fn list(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Kind::List, about)
    }

    /// A JSON object of strings.
    #[must_use]
    pub const fn map(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Kind::Map, about)
    }

    /// Marks the field as required.
    #[must_use]
    pub const fn required(mut self) -> Self {
        self.required = true;
        self
    }

    /// Marks the field as secret, so that its value is never displayed.
    #[must_use]
    pub const fn secret(mut self) -> Self {
        self.secret = true;
        self
    }

    /// Marks the field as a path on the server, or a list of them.
    #[must_use]
    pub const fn path(mut self) -> Self {
        self.is_path = true;
        self
    }

    /// Marks the field as a duration after which data is deleted.
    #[must_use]
    pub const fn deletes_data(mut self) -> Self {
        self.deletes_data = true;
        self
    }

    /// Sets the default value.
    #[must_use]
    pub const fn default(mut self, value: &'static str) -> Self {
        self.default = value;
        self
    }

    /// Sets other accepted names.
    #[must_use]
    pub const fn aliases(mut self, names: &'static [&'static str]) -> Self {
        self.aliases = names;
        self
    }

    /// Sets the example value.
    #[must_use]
    pub const fn example(mut self, value: &'static str) -> Self {
        self.example = value;
        self
    }

    /// Returns the aliases and then the name.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &'static str> + use<> {
        self.aliases.iter().copied().chain([self.name])
    }

    /// Returns whether this is the field's name or one of its aliases.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.names().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Returns the unit of a duration whose name does not state it.
    #[must_use]
    pub fn implicit_unit(&self) -> Option<&'static str> {
        let Kind::Number { unit, .. } = self.kind else { return None };
        let is_stated = ends_with(self.name, unit) || ends_with(self.name, "_ms");

        (!is_stated && quantities::time_suffix(unit).is_some()).then_some(unit)
    }

    /// Returns a warning if neither the name nor the value of a duration states its unit. A copy of the default gets none.
    #[must_use]
    pub fn missing_unit(&self, text: &str) -> Option<String> {
        if text.trim() == self.default { None } else { quantities::missing_unit(text, self.implicit_unit()?) }
    }

    /// Checks that a duration which deletes data has a unit, or is 0. This is for settings. The numbers in requests come
    /// from programs.
    ///
    /// # Errors
    ///
    /// A message that shows how to write the value.
    pub fn require_unit(&self, text: &str) -> Result<(), QuantityError> {
        let unit = if let Kind::Number { .. } = self.kind { self.implicit_unit() } else { Some("seconds") };

        unit.filter(|_| self.deletes_data).map_or(Ok(()), |unit| quantities::require_unit(text, unit))
    }

    /// Parses a value and checks its bounds.
    ///
    /// # Errors
    ///
    /// If the text is not a value of this field.
    pub fn parse(&self, text: &str) -> Result<Value, InvalidValue> {
        self.kind.parse(self.name, text)
    }
}

const fn ends_with(name: &str, suffix: &str) -> bool {
    match name.len().checked_sub(suffix.len()) {
        Some(start) => name.as_bytes().split_at(start).1.eq_ignore_ascii_case(suffix.as_bytes()),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_that_deletes_data_needs_a_unit_unless_its_name_has_one() {
        let ttl = Field::seconds("ttl", 0, 1 << 30, "");

        for text in ["30", " +30 ", "1_000", "1e3", "0x1e"] {
            assert!(ttl.deletes_data().require_unit(text).is_err(), "{text}");
            assert_eq!(ttl.require_unit(text), Ok(()));
            assert_eq!(Field { name: "ttl_seconds", ..ttl.deletes_data() }.require_unit(text), Ok(()));
        }
        for text in ["0", "30s", "1h30m"] {
            assert_eq!(ttl.deletes_data().require_unit(text), Ok(()));
        }
    }

    #[test]
    fn the_name_of_a_number_declares_its_unit() {
        let rows = [
            ("timeout_seconds", "2m", Some(120)),
            ("timeout_seconds", "1500ms", None),
            ("commit_interval_ms", "5s", Some(5000)),
            ("retry_delay_milliseconds", "250", Some(250)),
            ("max_file_bytes", "4MiB", Some(4 << 20)),
            ("rate_per_seconds", "5s", None),
            ("qos", "1s", None),
            ("qos", " +01 ", Some(1)),
            ("qos", "-0", Some(0)),
        ];
        for (name, text, expected) in rows {
            let parsed = Field::number(name, 0, 1 << 30, "").parse(text);
            assert_eq!(parsed.ok(), expected.map(Value::Number), "{name}: {text}");
        }
    }
}
