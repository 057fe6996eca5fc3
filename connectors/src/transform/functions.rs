//! The built-in functions that are not written in jq. None of them reads anything but its arguments and the clock.

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, STANDARD};
use bytes::Bytes;
use memchr::memmem;

use super::number::Number;
use super::strictness::is_strict;
use super::tree::Native;
use super::value::{Error, Outcome, Value, character_starts};
use super::{budget, debezium, deletions, json, time};

const LENIENT_BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// Declares functions. Each names its input, and then its arguments, last first.
macro_rules! functions {
    ($($name:literal($input:pat $(, $argument:ident)*) => $result:expr,)+) => {
        &[$((
            $name,
            <[&str]>::len(&[$(stringify!($argument)),*]),
            |input, arguments| {
                let [$($argument),*] = arguments else { budget::abort(budget::Exceeded::Panicked) };
                let $input = &input;
                $result
            },
        )),+]
    };
}

pub(super) fn find(name: &str, arity: usize) -> Option<Native> {
    let all: &[(&str, usize, Native)] = functions! {
        "error"(input) => Err(Error::new(input.clone())),
        "keys_unsorted"(input) => input.entries().map(|entries| entries.map(|(key, _)| key).collect()),
        "delpaths"(input, paths) => delete_paths(input, paths),
        "tostring"(input) => Ok(to_string(input)),
        "_urid"(input) => decode_uri(input),
        "_is_strict"(_) => Ok(is_strict().into()),
        "null"(_) => Ok(Value::Null),
        "true"(_) => Ok(true.into()),
        "false"(_) => Ok(false.into()),
        "type"(input) => Ok(Value::String(Bytes::from_static(input.type_name().as_bytes()))),
        "length"(input) => length(input),
        "has"(input, key) => has(input, key).map(Value::from),
        "contains"(input, part) => contains(input, part).map(Value::from),
        "indices"(input, part) => indices(input, part),
        "add"(input) => add(input),
        "_fabs"(input) => calculate(input, f64::abs),
        "_group_pairs"(input) => group_pairs(input),
        "floor"(input) => round(input, f64::floor),
        "ceil"(input) => round(input, f64::ceil),
        "round"(input) => round(input, f64::round),
        "trunc"(input) => round(input, f64::trunc),
        "sqrt"(input) => calculate(input, f64::sqrt),
        "exp"(input) => calculate(input, f64::exp),
        "log"(input) => calculate(input, f64::ln),
        "log2"(input) => calculate(input, f64::log2),
        "log10"(input) => calculate(input, f64::log10),
        "pow"(_, exponent, base) => power(base, exponent),
        "tonumber"(input) => to_number(input),
        "tojson"(input) => json::encode_text(input).map(Value::String),
        "fromjson"(input) => from_json(input),
        "utf8bytelength"(input) => input.as_bytes().map(|text| Value::integer(text.len())),
        "ascii_downcase"(input) => convert(input, 1, <[u8]>::to_ascii_lowercase),
        "ascii_upcase"(input) => convert(input, 1, <[u8]>::to_ascii_uppercase),
        "startswith"(input, part) => test_end(input, part, <[u8]>::starts_with),
        "endswith"(input, part) => test_end(input, part, <[u8]>::ends_with),
        "ltrim"(input) => trim(input, str::trim_start),
        "rtrim"(input) => trim(input, str::trim_end),
        "explode"(input) => input.as_str().map(|text| text.chars().map(u32::from).map(Value::integer).collect()),
        "implode"(input) => implode(input),
        "join"(input, separator) => join(input, separator),
        "_base64"(input) => convert(input, 2, |text| STANDARD.encode(text).into()),
        "_base64d"(input) => decode_base64(input),
        "_uri"(input) => convert(input, 3, encode_uri),
        "now"(_) => Ok(time::now()),
        "gmtime"(input) => time::to_parts(input),
        "mktime"(input) => time::from_parts(input),
        "strftime"(input, format) => time::format(input, format),
        "strptime"(input, format) => time::parse(input, format),
        "fromdateiso8601"(input) => time::parse_iso(input),
        "_debezium"(input, connector) => debezium::convert_payload(input, connector),
    };

    all.iter().find(|known| known.0 == name && known.1 == arity).map(|known| known.2)
}

fn delete_paths(input: &Value, paths: &Value) -> Outcome {
    deletions::delete(input.clone(), paths.as_array()?.iter().map(Value::as_array).collect::<Outcome<_>>()?)
}

fn to_string(input: &Value) -> Value {
    if let Value::String(_) = input { input.clone() } else { Value::String(json::encode_lossy(input)) }
}

pub(super) fn concatenate<'a>(pieces: impl Iterator<Item = &'a Value>) -> Outcome {
    let pieces = pieces.map(|piece| Ok(&piece.as_bytes()?[..])).collect::<Outcome<Vec<_>>>()?;
    budget::allocate(pieces.iter().map(|piece| piece.len()).sum());
    Ok(Value::String(pieces.concat().into()))
}

fn length(value: &Value) -> Outcome {
    match value {
        Value::Null => Ok(Value::integer(0)),
        Value::Bool(_) => Err(Error::str(format_args!("{value} has no length"))),
        Value::Number(number) if number.to_f64() < 0.0 => Ok(Value::Number(number.negate())),
        Value::Number(_) => Ok(value.clone()),
        Value::String(text) => Ok(Value::integer(character_starts(text).count())),
        Value::Array(items) => Ok(Value::integer(items.len())),
        Value::Object(members) => Ok(Value::integer(members.len())),
    }
}

fn has(value: &Value, key: &Value) -> Outcome<bool> {
    match (value, key) {
        (Value::Object(members), Value::String(name)) => Ok(members.find(name).is_some()),
        (Value::Array(items), Value::Number(at)) => Ok((0..items.len() as i128).contains(&at.truncated())),
        (Value::Null, _) => Ok(false),
        _ => Err(Error::index(value.clone(), key.clone())),
    }
}

fn contains(whole: &Value, part: &Value) -> Outcome<bool> {
    fn is_within(part: &Value, whole: &Value) -> bool {
        budget::step(1);
        match (whole, part) {
            (Value::String(whole), Value::String(part)) => {
                budget::scan(whole.len() + part.len());
                memmem::find(whole, part).is_some()
            }
            (Value::Array(whole), Value::Array(parts)) => {
                parts.iter().all(|part| whole.iter().any(|item| is_within(part, item)))
            }
            (Value::Object(whole), Value::Object(parts)) => {
                parts.iter().all(|(name, part)| whole.find(name).is_some_and(|member| is_within(part, member)))
            }
            _ => whole == part,
        }
    }
    if whole.type_name() != part.type_name() || (is_strict() && whole.is_true() != part.is_true()) {
        return Err(Error::str(format_args!("cannot check whether {whole} contains {part}")));
    }
    Ok(is_within(part, whole))
}

fn indices(whole: &Value, part: &Value) -> Outcome {
    if let (Value::String(text), Value::String(part)) = (whole, part) {
        let is_match = |(_, at): &(usize, usize)| {
            budget::scan(part.len());
            !part.is_empty() && text[*at..].starts_with(part)
        };
        return Ok(character_starts(text).enumerate().filter(is_match).map(|(at, _)| Value::integer(at)).collect());
    }

    match (whole, part) {
        (Value::Null, _) if !is_strict() => Ok(Value::Null),
        (Value::Array(_), Value::Array(_)) => whole.index(part),
        (Value::Array(_), _) => whole.index(&Value::from_iter([part.clone()])),
        _ => whole.index(part),
    }
}

fn add(input: &Value) -> Outcome {
    // Adding strings one by one would copy the first ones again and again.
    if let Value::Array(items) = input
        && !items.is_empty()
        && input.as_array()?.iter().all(|item| matches!(item, Value::String(_)))
    {
        return concatenate(items.iter());
    }

    input.entries()?.try_fold(Value::Null, |sum, (_, item)| sum + item.clone())
}

/// Turns `[key, value]` pairs into an array of values for each key, in the order of the keys.
fn group_pairs(input: &Value) -> Outcome {
    let mut pairs = input.as_array()?.iter().map(Value::as_array).collect::<Outcome<Vec<_>>>()?;
    pairs.sort_by(|left, right| left.first().cmp(&right.first()));
    let groups = pairs.chunk_by(|left, right| left.first() == right.first());
    Ok(groups.map(|group| group.iter().filter_map(|pair| pair.get(1)).cloned().collect::<Value>()).collect())
}

fn round(input: &Value, round: fn(f64) -> f64) -> Outcome {
    Ok(Value::Number(input.as_number()?.round(round)))
}

fn calculate(input: &Value, function: fn(f64) -> f64) -> Outcome {
    Ok(Value::float(function(input.as_number()?.to_f64())))
}

fn power(base: &Value, exponent: &Value) -> Outcome {
    Ok(Value::float(base.as_number()?.to_f64().powf(exponent.as_number()?.to_f64())))
}

fn to_number(input: &Value) -> Outcome {
    match input {
        Value::Number(_) => Some(input.clone()),
        Value::String(text) => {
            budget::allocate(text.len());
            let text = input.as_str()?;
            Number::parse(if is_strict() { text } else { text.trim() }).map(Value::Number)
        }
        _ => None,
    }
    .ok_or_else(|| Error::typ(input.clone(), "a number"))
}

fn from_json(input: &Value) -> Outcome {
    json::parse_lenient(input.as_bytes()?).ok_or_else(|| Error::typ(input.clone(), "JSON"))
}

/// Converts a string to one that is at most about `growth` times as long.
fn convert(input: &Value, growth: usize, convert: fn(&[u8]) -> Vec<u8>) -> Outcome {
    let text = input.as_bytes()?;
    budget::allocate(growth * text.len());
    Ok(Value::String(convert(text).into()))
}

fn test_end(input: &Value, part: &Value, test: fn(&[u8], &[u8]) -> bool) -> Outcome {
    Ok(test(input.as_bytes()?, part.as_bytes()?).into())
}

fn trim(input: &Value, trim: fn(&str) -> &str) -> Outcome {
    Ok(Value::String(input.as_bytes()?.slice_ref(trim(input.as_str()?).as_bytes())))
}

fn implode(input: &Value) -> Outcome {
    let character = |code: &Value| {
        let character = u32::try_from(code.as_number()?.truncated()).ok().and_then(char::from_u32);
        Ok(character.unwrap_or(char::REPLACEMENT_CHARACTER))
    };
    input.as_array()?.iter().map(character).collect::<Outcome<String>>().map(Value::text)
}

fn join(input: &Value, separator: &Value) -> Outcome {
    let mut joined = Vec::new();
    for (index, (_, item)) in input.entries()?.enumerate() {
        let text = match item.clone() {
            Value::Null => Bytes::new(),
            nested @ (Value::Array(_) | Value::Object(_)) => return Err(Error::typ(nested, "a string")),
            Value::String(text) => text,
            scalar => json::encode_lossy(&scalar),
        };

        let separator: &[u8] = if index == 0 || separator.is_null() { b"" } else { separator.as_bytes()? };
        budget::allocate(2 * (separator.len() + text.len()));
        joined.extend_from_slice(separator);
        joined.extend_from_slice(&text);
    }
    Ok(Value::String(joined.into()))
}

fn decode_base64(input: &Value) -> Outcome {
    let text = input.as_str()?.split('=').next().unwrap_or_default();
    budget::allocate(text.len());
    let decoded = LENIENT_BASE64.decode(text).map_err(|_| Error::typ(input.clone(), "base64"))?;
    Ok(Value::String(decoded.into()))
}

fn decode_uri(input: &Value) -> Outcome {
    let invalid = || Error::typ(input.clone(), "percent-encoded text");
    let digit = |byte: Option<u8>| byte.and_then(|byte| char::from(byte).to_digit(16)).ok_or_else(invalid);

    let mut bytes = input.as_bytes()?.iter().copied();
    let mut decoded = Vec::new();
    while let Some(byte) = bytes.next() {
        decoded.push(if byte == b'%' { (16 * digit(bytes.next())? + digit(bytes.next())?) as u8 } else { byte });
    }

    String::from_utf8(decoded).map(Value::text).map_err(|_| invalid())
}

fn encode_uri(text: &[u8]) -> Vec<u8> {
    let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value)];
    let mut encoded = Vec::with_capacity(text.len());
    for byte in text {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(byte) {
            encoded.push(*byte);
        } else {
            encoded.extend([b'%', digit(byte >> 4), digit(byte & 0xf)]);
        }
    }
    encoded
}
