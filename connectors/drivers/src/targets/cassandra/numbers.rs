//! Converts between decimal text and `varint` or `decimal`, without rounding.

use openssl::bn::BigNum;

/// Maximum number of digits. The time for a conversion grows with its square.
const MAX_DIGITS: usize = 10_000;

/// Parses an integer into big-endian two's complement.
pub(super) fn parse_varint(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || digits.len() > MAX_DIGITS || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let mut bytes = [vec![0], BigNum::from_dec_str(digits).ok()?.to_vec()].concat();
    if text.starts_with('-') {
        negate(&mut bytes);
    }
    // A partition key is hashed as it is sent, so it must have the shortest form, as in other drivers.
    let padding = bytes.windows(2).take_while(|pair| matches!(pair, [0, 0..0x80] | [0xff, 0x80..=0xff])).count();
    Some(bytes.split_off(padding))
}

/// Parses a number into its unscaled value and its scale.
pub(super) fn parse_decimal(text: &str) -> Option<(Vec<u8>, i32)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let scale = i32::try_from(fraction.len()).ok()?.checked_sub(exponent.parse().ok()?)?;
    Some((parse_varint(&format!("{whole}{fraction}")).filter(|_| !fraction.starts_with('-'))?, scale))
}

/// Formats an unscaled value and its scale as a JSON number.
pub(super) fn format(unscaled: &[u8], scale: i32) -> Option<String> {
    if unscaled.len() > MAX_DIGITS {
        return None;
    }
    let mut magnitude = unscaled.to_vec();
    let is_negative = unscaled.first().is_some_and(|first| *first >= 0x80);
    if is_negative {
        negate(&mut magnitude);
    }
    let sign = if is_negative { "-" } else { "" };
    let digits = BigNum::from_slice(&magnitude).ok()?.to_dec_str().ok()?;
    let digits: &str = &digits;
    Some(match usize::try_from(scale) {
        Ok(0) => format!("{sign}{digits}"),
        Ok(scale @ ..=100) => {
            let padded = format!("{digits:0>width$}", width = scale + 1);
            let (whole, fraction) = padded.split_at(padded.len() - scale);
            format!("{sign}{whole}.{fraction}")
        }
        _ => format!("{sign}{digits}e{}", -i64::from(scale)),
    })
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples in the specification of the protocol.
    #[test]
    fn integers_have_their_shortest_form() {
        let table: [(&str, &[u8]); 7] = [
            ("0", &[0]),
            ("1", &[1]),
            ("127", &[0x7f]),
            ("128", &[0, 0x80]),
            ("-1", &[0xff]),
            ("-128", &[0x80]),
            ("-129", &[0xff, 0x7f]),
        ];
        for (text, bytes) in table {
            assert_eq!((parse_varint(text).unwrap().as_slice(), format(bytes, 0).unwrap().as_str()), (bytes, text));
        }
    }

    #[test]
    fn decimals_keep_their_digits() {
        for text in ["1.10", "-0.001", "123456789012345678901234567890123456789012.5", "12e3", "1e-2000000000"] {
            let (unscaled, scale) = parse_decimal(text).unwrap();
            assert_eq!(format(&unscaled, scale).unwrap(), text);
        }
        for invalid in ["", "-", ".-1", "1x", "1e", "1e99999999999", "\0"] {
            assert_eq!(parse_decimal(invalid), None, "{invalid}");
        }
    }
}
