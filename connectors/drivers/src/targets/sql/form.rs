//! The types of parameters, and the values that a database would accept for them with another meaning.

use std::sync::Arc;

/// The type that the database needs for a parameter, as far as it affects how a value is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::targets) enum ParameterForm {
    /// Any other type, or an unknown one.
    Scalar,
    /// A string, in a database that would store `true` as `1`.
    Text,
    Bytes,
    Json,
    /// PostgreSQL's pairs of keys and values.
    Hstore,
    /// A bit string of a fixed length, in a database that does not read `true` as a bit.
    Bits,
    /// A bit string whose length is part of its value.
    VaryingBits,
    /// An array in PostgreSQL's text format, with the form of its elements.
    Array(Arc<ParameterForm>),
    /// One of these labels, in a database that reads any other number as a position among them.
    Label(Arc<[String]>),
    /// A date and time, in a database that applies an offset itself.
    DateTime,
    /// A date and time in UTC, in a database that does not read RFC 3339.
    UtcTime,
    Date,
    /// A time of day without a zone.
    Time,
    /// A range of dates and times without a zone.
    LocalRange,
    Year,
    /// Text that the database cuts after this many bytes.
    ShortText(usize),
    /// A UUID, in a database that ignores what follows it.
    #[cfg(feature = "mssql")]
    Uuid,
    /// An integer or a bit, in a database that rounds a fraction or reads an empty string as 0.
    Integer,
    /// A decimal or a float, in a database that compares any text with it as a number.
    Number,
    /// Any other type that a database parses from text, if it reads an empty string as 0.
    #[cfg(feature = "mssql")]
    NonEmpty,
}

impl ParameterForm {
    /// Rejects a value that the database would change without an error.
    pub(in crate::targets) fn check(&self, value: &str) -> Result<(), &'static str> {
        if matches!(self, Self::ShortText(max_bytes) if value.len() > *max_bytes) {
            return Err("the text is too long for its type");
        }

        let value = value.trim();
        match self {
            // A count of days or seconds can look like a date with a short year.
            Self::Date | Self::DateTime | Self::UtcTime
                if is_number(value) && !has_digits(value, 8) && !has_digits(value, 14) =>
            {
                Err("a number is not a date; send text such as 2025-01-27 or 2025-01-27T12:00:00Z")
            }
            Self::Time if is_number(value) => Err("a number is not a time of day; send text such as 12:00:00"),
            Self::Time if has_offset(value) => Err("a time of day has an offset, which its column cannot store"),
            Self::LocalRange if value.split(',').any(has_offset) => {
                Err("a time in a range has an offset, which its column cannot store")
            }
            #[cfg(feature = "mssql")]
            Self::Uuid if value.trim_matches(['{', '}']).len() > 36 => Err("a UUID has more than 36 characters"),
            Self::Year if !has_digits(value, 4) => Err("a year does not have four digits"),
            Self::Integer if is_number(value) && has_fraction(value) => Err("a value for an integer has a fraction"),
            Self::Label(labels) if is_number(value) && !labels.iter().any(|label| label == value) => {
                Err("a number is not one of the labels of its ENUM or SET column")
            }
            _ => Ok(()),
        }
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| b"0123456789+-.eE".contains(&byte)) && text.parse::<f64>().is_ok()
}

fn has_digits(text: &str, count: usize) -> bool {
    text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether a time has an offset other than zero.
fn has_offset(text: &str) -> bool {
    let offset = text.split_once(':').and_then(|(_, minutes)| minutes.split_once(['+', '-']));
    offset.is_some_and(|(_, offset)| offset.contains(|digit| matches!(digit, '1'..='9')))
}

fn has_fraction(number: &str) -> bool {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let whole_digits = whole.len().saturating_add_signed(exponent.parse().unwrap_or(isize::MIN));
    whole.bytes().chain(fraction.bytes()).skip(whole_digits).any(|digit| matches!(digit, b'1'..=b'9'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_would_change_are_rejected() {
        let labels = ParameterForm::Label(["0".to_owned(), "a".to_owned()].into());
        for (form, accepted, rejected) in [
            (ParameterForm::Date, "2025-01-27 20250127 infinity", "20115 200115 -1 1999.008"),
            (ParameterForm::UtcTime, "2025-01-27T01:02:03+09:00 20250127010203", "1717200000 1.7e12"),
            (ParameterForm::Time, "12:00:00 -100:00:01 12:00:00Z 12:00+00:00", "120000 12:00:00+09:00 12:00-0330"),
            (ParameterForm::ShortText(1), "a", "ab é"),
            (ParameterForm::Year, "2025", "25 0 true"),
            (ParameterForm::Integer, "5 -5.00 1.5e1 100e-2 true", "1.5 -0.1 15e-1 1e-400"),
            (labels, "0 a b", "1 +1"),
        ] {
            accepted.split(' ').for_each(|value| assert_eq!(form.check(value), Ok(()), "{form:?} {value}"));
            rejected.split(' ').for_each(|value| assert!(form.check(value).is_err(), "{form:?} {value}"));
        }
    }
}
