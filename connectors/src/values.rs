//! Named values written by users: the properties of a source or target, and the metadata of a request.
//!
//! They are validated once against the fields that describe them, so reading them afterwards cannot fail.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use kubemq_schema::Field;
use kubemq_schema::Value;

use crate::Failure;

/// Validated values. An unset value takes its field's default, or else is empty, `0` or `false`.
#[derive(Clone)]
pub struct Values {
    explicit: BTreeMap<&'static str, String>,
    /// Shared by all clones, to save memory with many bindings.
    fields: Arc<[Field]>,
}

impl Values {
    /// Validates values against fields. Names are case-insensitive. Names without a field are ignored; use [`unknown`]
    /// where they are an error.
    ///
    /// # Errors
    ///
    /// A permanent failure if a value is missing or invalid. It names the field and what the field accepts.
    pub fn check<'a>(
        fields: &[&[Field]],
        explicit: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, Failure> {
        let fields: Arc<[Field]> = fields.iter().flat_map(|some| some.iter().copied()).collect();
        let mut values = BTreeMap::new();
        for (name, value) in explicit {
            if let Some(field) = fields.iter().find(|field| field.has_name(name))
                && !value.is_empty()
            {
                values.insert(field.name, normalize(field, value)?);
            }
        }
        for field in &*fields {
            if field.required && !values.contains_key(field.name) {
                return Err(Failure::permanent(format_args!("`{}` is missing: {}", field.name, field.about)));
            }
        }
        Ok(Self { explicit: values, fields })
    }

    /// Returns the values that were set explicitly, for [`import`](Self::import) in another process.
    pub(crate) fn export(&self) -> BTreeMap<String, String> {
        let mut exported = BTreeMap::new();
        exported.extend(self.explicit.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        exported
    }

    /// Restores exported values, which are already validated and normalized.
    pub(crate) fn import(fields: &[Field], mut exported: BTreeMap<String, String>) -> Self {
        let mut explicit = BTreeMap::new();
        explicit.extend(fields.iter().filter_map(|field| Some((field.name, exported.remove(field.name)?))));
        Self { explicit, fields: fields.into() }
    }

    /// Returns whether a value was set explicitly.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.explicit.contains_key(name)
    }

    /// Returns a string. A choice is returned in lower case.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        debug_assert!(self.fields.iter().any(|field| field.name == name), "no field is named {name}");
        match self.explicit.get(name) {
            Some(value) => value,
            None => self.fields.iter().find(|field| field.name == name).map_or("", |field| field.default),
        }
    }

    /// Returns a string, or `None` if it is empty.
    #[must_use]
    pub fn optional(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// Returns an integer within the field's bounds.
    #[must_use]
    pub fn number(&self, name: &str) -> i64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// Returns a non-negative integer as a size or count.
    #[must_use]
    pub fn count(&self, name: &str) -> usize {
        usize::try_from(self.number(name)).unwrap_or(0)
    }

    /// Returns a number of seconds as a duration.
    #[must_use]
    pub fn seconds(&self, name: &str) -> Duration {
        Duration::from_secs(u64::try_from(self.number(name)).unwrap_or(0))
    }

    /// Returns a number of milliseconds as a duration.
    #[must_use]
    pub fn milliseconds(&self, name: &str) -> Duration {
        Duration::from_millis(u64::try_from(self.number(name)).unwrap_or(0))
    }

    /// Returns a boolean.
    #[must_use]
    pub fn flag(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    /// Returns the trimmed items of a list.
    #[must_use]
    pub fn list(&self, name: &str) -> Vec<&str> {
        self.text(name).split(',').map(str::trim).filter(|text| !text.is_empty()).collect()
    }

    /// Returns the entries of a map.
    #[must_use]
    pub fn map(&self, name: &str) -> BTreeMap<String, String> {
        serde_json::from_str(self.text(name)).unwrap_or_default()
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.explicit.iter().map(|(name, value)| {
            let is_secret = self.fields.iter().any(|field| field.name == *name && field.secret);
            (name, if is_secret { "***" } else { value.as_str() })
        });
        formatter.debug_map().entries(shown).finish()
    }
}

/// Returns the first name that matches none of the fields.
pub fn unknown<'a>(fields: &[&[Field]], names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    names.into_iter().find(|name| !fields.iter().flat_map(|some| some.iter()).any(|field| field.has_name(name)))
}

/// Validates a value and normalizes it to the form that the getters above expect.
pub fn normalize(field: &Field, value: &str) -> Result<String, Failure> {
    match field.parse(value) {
        Ok(Value::Text(text)) => Ok(text),
        Ok(other) => Ok(other.to_string()),
        Err(invalid) => {
            let shown = if field.secret { "***" } else { value };
            Err(Failure::permanent(format_args!("`{}: {shown}` is not {}", field.name, invalid.expected)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: &[Field] = &[
        Field::text("url", "where it is").required(),
        Field::number("timeout", 1, 60, "seconds").default("30"),
        Field::flag("tls", "whether it is encrypted").aliases(&["use_ssl"]),
        Field::choice("mode", &["fast", "safe"], "how").default("safe"),
        Field::text("password", "the password").secret(),
        Field::map("headers", "headers"),
    ];

    fn check(explicit: &[(&str, &str)]) -> Result<Values, String> {
        Values::check(&[FIELDS], explicit.iter().copied()).map_err(|failure| failure.to_string())
    }

    #[test]
    fn common_spellings_are_accepted() {
        let values = check(&[("URL", "x"), ("use_ssl", "1"), ("Mode", "FAST"), ("headers", r#"{"a":"b"}"#)]).unwrap();
        assert_eq!(values.text("url"), "x");
        assert!(values.flag("tls"));
        assert_eq!(values.text("mode"), "fast");
        assert_eq!(values.seconds("timeout"), Duration::from_secs(30));
        assert_eq!(values.map("headers")["a"], "b");
    }

    #[test]
    fn errors_name_the_invalid_value() {
        assert_eq!(check(&[]).unwrap_err(), "`url` is missing: where it is");
        let url = ("url", "x");
        assert_eq!(check(&[url, ("timeout", "ten")]).unwrap_err(), "`timeout: ten` is not an integer");
        assert_eq!(check(&[url, ("timeout", "0")]).unwrap_err(), "`timeout: 0` is not between 1 and 60");
        assert_eq!(check(&[url, ("mode", "slow")]).unwrap_err(), "`mode: slow` is not one of: fast, safe");
        assert!(check(&[url, ("tls", "perhaps")]).is_err());
    }

    #[test]
    fn secrets_are_not_shown() {
        let values = check(&[("url", "x"), ("password", "hidden")]).unwrap();
        assert!(!format!("{values:?}").contains("hidden"));
    }

    #[test]
    fn unknown_names_are_found() {
        assert_eq!(unknown(&[FIELDS], ["url", "tsl"]), Some("tsl"));
        assert_eq!(unknown(&[FIELDS], ["url", "Use_SSL"]), None);
    }
}
