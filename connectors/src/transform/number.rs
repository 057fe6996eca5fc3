//! Numbers. They keep their digits until a program calculates with them.

use std::cmp::Ordering;
use std::fmt;

use bytes::Bytes;
use jaq_core::ops::Math;

use super::budget;

#[derive(Clone, Debug)]
pub(super) enum Number {
    Integer(i128),
    Float(f64),
    /// A JSON number that is not an [`Integer`](Self::Integer), as it was written.
    Literal(Bytes),
}

impl Number {
    /// Converts a valid JSON number. `literal` returns the same text.
    pub(super) fn from_json(text: &str, literal: impl FnOnce() -> Bytes) -> Self {
        match text.parse() {
            Ok(integer) if text != "-0" => Self::Integer(integer),
            _ => Self::Literal(literal()),
        }
    }

    /// Parses a number in a program or a string. Beyond JSON, it may have a plus sign, leading zeros or a bare point.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let float: f64 = text.parse().ok()?;
        if text.ends_with(char::is_alphabetic) {
            return Some(Self::Float(float));
        }

        let text = normalize(text);
        Some(Self::from_json(&text, || text.clone().into()))
    }

    pub(super) fn to_f64(&self) -> f64 {
        match self {
            Self::Integer(integer) => *integer as f64,
            Self::Float(float) => *float,
            Self::Literal(text) => {
                budget::scan(text.len());
                std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
            }
        }
    }

    /// Returns the number without its fraction, or the nearest `i128`. NaN is the least.
    pub(super) fn truncated(&self) -> i128 {
        match self {
            Self::Integer(integer) => *integer,
            Self::Float(float) if float.is_nan() => i128::MIN,
            _ => self.to_f64() as i128,
        }
    }

    /// Rounds to an integer with a function such as [`f64::floor`].
    pub(super) fn round(&self, round: fn(f64) -> f64) -> Self {
        if let Self::Integer(_) = self {
            return self.clone();
        }
        let float = round(self.to_f64());
        if float.abs() < 1e16 && float != 0.0 { Self::Integer(float as i128) } else { Self::Float(float) }
    }

    pub(super) fn negate(&self) -> Self {
        match self {
            Self::Integer(integer) => integer.checked_neg().map_or(Self::Float(-self.to_f64()), Self::Integer),
            Self::Float(float) => Self::Float(-float),
            Self::Literal(text) if text.starts_with(b"-") => Self::Literal(text.slice(1..)),
            Self::Literal(_) if self.to_f64() == 0.0 => self.clone(),
            Self::Literal(text) => {
                budget::allocate(text.len());
                Self::Literal([b"-", &text[..]].concat().into())
            }
        }
    }

    /// Calculates exactly if both numbers and the result are integers. Returns `None` for a division by zero.
    pub(super) fn calculate(&self, operator: Math, other: &Self) -> Option<Self> {
        if let (Self::Integer(left), Self::Integer(right)) = (self, other) {
            let exact = match operator {
                Math::Add => left.checked_add(*right),
                Math::Sub => left.checked_sub(*right),
                Math::Mul => left.checked_mul(*right),
                Math::Div => left.checked_div(*right).filter(|_| left % right == 0),
                Math::Rem => left.checked_rem(*right),
            };
            if let Some(exact) = exact {
                return Some(Self::Integer(exact));
            }
        }
        let left = self.to_f64();
        let right = other.to_f64();
        match operator {
            Math::Add => Some(Self::Float(left + right)),
            Math::Sub => Some(Self::Float(left - right)),
            Math::Mul => Some(Self::Float(left * right)),
            Math::Div => (right != 0.0).then(|| Self::Float(left / right)),
            Math::Rem if left.is_nan() || right.is_nan() => Some(Self::Float(f64::NAN)),
            Math::Rem => self.for_remainder().checked_rem(other.for_remainder()).map(Self::Integer),
        }
    }

    fn for_remainder(&self) -> i128 {
        if let Self::Integer(integer) = self { *integer } else { (self.to_f64() as i64).into() }
    }

    /// Returns a key that orders decimal numbers by their absolute value.
    fn magnitude(&self) -> Option<(i64, String)> {
        let (point, digits) = decimal(&self.to_string());
        (digits != "0").then(|| (point, digits.trim_end_matches('0').to_owned()))
    }

    /// NaN is the least number.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        if let (Self::Integer(left), Self::Integer(right)) = (self, other) {
            return left.cmp(right);
        }
        let left = self.to_f64();
        let right = other.to_f64();
        if left.is_nan() && right.is_nan() {
            budget::unsupported("comparing NaN with NaN");
        }

        let order = left.partial_cmp(&right).unwrap_or_else(|| right.is_nan().cmp(&left.is_nan()));
        if order.is_ne() || matches!(self, Self::Float(_)) || matches!(other, Self::Float(_)) {
            return order;
        }

        // Many decimal numbers have the same float.
        let order = self.magnitude().cmp(&other.magnitude());
        if left.is_sign_negative() { order.reverse() } else { order }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(integer) => write!(formatter, "{integer}"),
            Self::Float(float) => write_float(formatter, *float),
            Self::Literal(text) => formatter.write_str(&String::from_utf8_lossy(text)),
        }
    }
}

/// Writes the shortest digits, with an exponent where jq has one.
fn write_float(formatter: &mut fmt::Formatter<'_>, float: f64) -> fmt::Result {
    let scientific = format!("{float:e}");
    let (mantissa, exponent) = split_exponent(&scientific);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i64;

    if exponent < -4 || exponent >= digits + 15 {
        write!(formatter, "{mantissa}e{exponent:+03}")
    } else {
        write!(formatter, "{float}")
    }
}

fn split_exponent(text: &str) -> (&str, i64) {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    (mantissa, i64::from(exponent.parse::<f64>().unwrap_or_default() as i32))
}

/// Returns the position of the point in a number's digits, and these digits without leading zeros.
fn decimal(text: &str) -> (i64, String) {
    let (mantissa, exponent) = split_exponent(text.trim_start_matches(['-', '+']));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{:0>1}", [whole, fraction].concat().trim_start_matches('0'));
    (digits.len() as i64 - fraction.len() as i64 + exponent, digits)
}

/// Spells a valid decimal number as jq does, with all of its digits.
pub(super) fn normalize(text: &str) -> String {
    let sign = if text.starts_with('-') { "-" } else { "" };
    let (point, digits) = decimal(text);

    let with_point = |at: usize| format!("{sign}{}.{}", &digits[..at], &digits[at..]).trim_end_matches('.').to_owned();
    if point > digits.len() as i64 || point < -5 {
        format!("{}E{:+}", with_point(1), point - 1)
    } else if point > 0 {
        with_point(point as usize)
    } else {
        format!("{sign}0.{}{digits}", "0".repeat(-point as usize))
    }
}
