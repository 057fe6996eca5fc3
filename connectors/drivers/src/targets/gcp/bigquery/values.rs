//! Converts between plain JSON and BigQuery's forms of parameters, rows and tables.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_connectors::Failure;
use kubemq_connectors::template::unpaired_surrogate;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::cloud::operations::Call;
use crate::messaging::tags::go_time;

/// How many digits a JSON number may have without BigQuery rounding it.
const MAX_EXACT_DIGITS: usize = 15;
/// A number with more significant digits than this is not the text of a `FLOAT64`.
const MAX_FLOAT_DIGITS: usize = 17;
/// An array of mixed numbers gets the first of these types that it contains.
const NUMBER_TYPES: [&str; 3] = ["BIGNUMERIC", "FLOAT64", "INT64"];

/// Returns the parameters that a call's query refers to.
pub(super) fn parameters(call: &Call) -> Result<Vec<Value>, Failure> {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let names = call.text("query").split('@').skip(1).filter_map(|rest| rest.split(|letter| !is_word(letter)).next());
    let mut names: Vec<&str> = names.collect();
    names.sort_unstable();
    names.dedup();
    // KubeMQ ignores the data of a query, and an `@` may also be part of a literal.
    let members = kubemq_schema::json::parse::<BTreeMap<String, &RawValue>>(&call.data);
    let types = call.values.map("parameter_types");
    if members.is_err() && !call.data.is_empty() && types.keys().any(|name| name != "message_id") {
        return Err(Failure::permanent("`data` is not a JSON object, so all of `parameter_types` would be NULL"));
    }
    let members = members.unwrap_or_default();
    let id = json!(call.carrier.id).to_string();
    let mut parameters = Vec::new();
    for name in names {
        let stated = types.get(name).map(String::as_str);
        let json = members.get(name).map(|member| member.get()).or((name == "message_id").then_some(id.as_str()));
        let Some(json) = json.or(stated.map(|_| "null")) else { continue };
        let (kind, value) = parameter(name, json, stated)?;
        parameters.push(json!({"name": name, "parameterType": kind, "parameterValue": value}));
    }
    Ok(parameters)
}

/// Returns the type and the value of a parameter. For an array, `stated` is the type of its items.
fn parameter(name: &str, json: &str, stated: Option<&str>) -> Result<(Value, Value), Failure> {
    if !json.starts_with('[') || stated == Some("JSON") {
        let (kind, value) = scalar(name, json, stated)?;
        return Ok((json!({"type": kind}), json!({"value": value})));
    }
    let items: Vec<&RawValue> = serde_json::from_str(json).map_err(Failure::permanent)?;
    let items: Vec<_> = items.iter().map(|item| scalar(name, item.get(), stated)).collect::<Result<_, _>>()?;
    let kinds: BTreeSet<&str> = items.iter().filter(|(_, value)| value.is_some()).map(|(kind, _)| *kind).collect();
    if kinds.len() > 1 && !kinds.iter().all(|kind| NUMBER_TYPES.contains(kind)) {
        return Err(Failure::permanent(format_args!("the items of `{name}` differ in type; set `parameter_types`")));
    }
    let widest = NUMBER_TYPES.into_iter().find(|kind| kinds.contains(kind));
    let kind = widest.or(kinds.first().copied()).or(stated).unwrap_or("STRING");
    let values: Value = items.iter().map(|(_, value)| json!({"value": value})).collect();
    Ok((json!({"type": "ARRAY", "arrayType": {"type": kind}}), json!({"arrayValues": values})))
}

fn scalar<'a>(name: &str, json: &str, stated: Option<&'a str>) -> Result<(&'a str, Option<String>), Failure> {
    let (kind, text) = match json.as_bytes().first() {
        Some(b'n') | None => ("STRING", None),
        Some(b'"') if stated != Some("JSON") => {
            ("STRING", Some(serde_json::from_str(json).map_err(|_| unpaired_surrogate(name))?))
        }
        Some(b'"' | b'{' | b'[') => ("JSON", Some(json.to_owned())),
        Some(b't' | b'f') => ("BOOL", Some(json.to_owned())),
        _ if json.parse::<i64>().is_ok() => ("INT64", Some(json.to_owned())),
        _ if json.contains(['e', 'E']) || json.contains('.') && significant_digits(json) <= MAX_FLOAT_DIGITS => {
            ("FLOAT64", Some(json.to_owned()))
        }
        _ => ("BIGNUMERIC", Some(json.to_owned())),
    };
    Ok((stated.unwrap_or(kind), text))
}

fn significant_digits(number: &str) -> usize {
    number.trim_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit).count()
}

/// Turns the numbers in valid JSON that BigQuery would round into strings, which it converts exactly.
pub(super) fn quote_long_numbers(json: &str) -> String {
    let mut output = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(start) = rest.find(|letter: char| matches!(letter, '"' | '-' | '0'..='9')) {
        output.push_str(&rest[..start]);
        rest = &rest[start..];
        let length = if rest.starts_with('"') {
            let mut is_escaped = false;
            let is_end = |byte: u8| {
                let is_end = byte == b'"' && !is_escaped;
                is_escaped = byte == b'\\' && !is_escaped;
                is_end
            };
            rest.bytes().skip(1).position(is_end).map_or(rest.len(), |end| end + 2)
        } else {
            rest.find(|letter: char| !matches!(letter, '0'..='9' | '-' | '+' | '.' | 'e' | 'E')).unwrap_or(rest.len())
        };
        let token = &rest[..length];
        let is_long = !token.starts_with('"') && token.bytes().filter(u8::is_ascii_digit).count() > MAX_EXACT_DIGITS;
        let quote = if is_long { "\"" } else { "" };
        output.extend([quote, token, quote]);
        rest = &rest[length..];
    }
    output + rest
}

/// Converts a row, or a nested record, whose `schema` lists its fields.
pub(super) fn record(schema: &Value, row: &Value) -> Value {
    let cells = schema["fields"].as_array().into_iter().flatten().zip(row["f"].as_array().into_iter().flatten());
    let member = |(field, content): (&Value, &Value)| {
        let value = match content["v"].as_array() {
            Some(items) => items.iter().map(|item| cell(field, &item["v"])).collect(),
            None => cell(field, &content["v"]),
        };
        (field["name"].as_str().unwrap_or_default().to_owned(), value)
    };
    Value::Object(cells.map(member).collect())
}

/// Converts one value. Decimals stay strings, so that they keep their digits.
fn cell(field: &Value, value: &Value) -> Value {
    let Some(text) = value.as_str() else { return if value.is_object() { record(field, value) } else { Value::Null } };
    let converted = match field["type"].as_str().unwrap_or_default() {
        "INTEGER" | "INT64" => text.parse::<i64>().ok().map(Value::from),
        "FLOAT" | "FLOAT64" => text.parse::<f64>().ok().filter(|number| number.is_finite()).map(Value::from),
        "BOOLEAN" | "BOOL" => Some(text.eq_ignore_ascii_case("true").into()),
        "TIMESTAMP" => text.parse().ok().map(|microseconds| rfc3339(microseconds).into()),
        _ => None,
    };
    converted.unwrap_or_else(|| text.into())
}

/// Formats a time. The time library ends before 9999-12-31, which tables often hold.
fn rfc3339(microseconds: i64) -> String {
    let seconds = go_time(microseconds.div_euclid(1_000_000) * 1000).replace(" +0000 UTC", "").replace(' ', "T");
    let fraction = format!(".{:06}", microseconds.rem_euclid(1_000_000));
    format!("{seconds}{}Z", fraction.trim_end_matches('0').trim_end_matches('.'))
}

/// Returns a member whose name may have any case, as in KubeMQ.
fn member<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut members = object.as_object().into_iter().flatten();
    members.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

/// Converts KubeMQ's description of a table to BigQuery's.
pub(super) fn table(description: &Map<String, Value>) -> Result<Value, Failure> {
    let description = Value::Object(description.clone());
    let get = |name: &str| member(&description, name);
    // Creating the table without one of these could not be undone.
    let unsupported = ["RangePartitioning", "MaterializedView", "ExternalDataConfig", "EncryptionConfig"];
    if let Some(name) = unsupported.into_iter().find(|name| !get(name).is_null()) {
        return Err(Failure::permanent(format_args!("`{name}` is not supported; use a `query` with CREATE TABLE")));
    }
    let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let partitioning = Some(get("TimePartitioning")).filter(|value| value.is_object()).map(|value| {
        let nanoseconds = member(value, "Expiration").as_i64().filter(|time| *time > 0);
        json!({
            "type": text(member(value, "Type")).unwrap_or_else(|| "DAY".to_owned()),
            "field": text(member(value, "Field")),
            "expirationMs": nanoseconds.map(|time| (time / 1_000_000).to_string()),
        })
    });
    let expiration = get("ExpirationTime").as_str().and_then(|time| time.parse::<reqsign::time::Timestamp>().ok());
    Ok(json!({
        "friendlyName": text(get("Name")),
        "description": text(get("Description")),
        "labels": get("Labels"),
        "schema": fields(get("Schema")).map(|fields| json!({"fields": fields})),
        "view": text(get("ViewQuery")).map(|query| json!({"query": query, "useLegacySql": get("UseLegacySQL") == true})),
        "timePartitioning": partitioning,
        "requirePartitionFilter": (get("RequirePartitionFilter") == true).then_some(true),
        "clustering": member(get("Clustering"), "Fields").as_array().map(|fields| json!({"fields": fields})),
        "expirationTime": expiration.map(|time| time.as_second() * 1000).filter(|time| *time > 0).map(|time| time.to_string()),
    }))
}

fn fields(schema: &Value) -> Option<Vec<Value>> {
    let convert = |field: &Value| {
        let get = |name: &str| member(field, name);
        let mode = match (get("Repeated") == true, get("Required") == true) {
            (true, _) => "REPEATED",
            (_, true) => "REQUIRED",
            _ => "NULLABLE",
        };
        json!({
            "name": get("Name"), "type": get("Type"), "mode": mode, "description": get("Description"),
            "fields": fields(get("Schema")),
        })
    };
    Some(schema.as_array()?.iter().map(convert).collect())
}

/// Converts BigQuery's description of a table to KubeMQ's.
pub(super) fn table_info(table: &Value) -> Value {
    let number = |name: &str| table[name].as_str().and_then(|text| text.parse::<i64>().ok());
    let time = |name: &str| number(name).map(|milliseconds| rfc3339(milliseconds.saturating_mul(1000)));
    json!({
        "Name": table["friendlyName"], "Description": table["description"], "Location": table["location"],
        "Schema": schema_info(&table["schema"]), "Labels": table["labels"], "ViewQuery": table["view"]["query"],
        "FullID": table["id"], "Type": table["type"], "ETag": table["etag"],
        "NumRows": number("numRows"), "NumBytes": number("numBytes"),
        "CreationTime": time("creationTime"), "LastModifiedTime": time("lastModifiedTime"),
        "ExpirationTime": time("expirationTime"),
    })
}

fn schema_info(schema: &Value) -> Option<Vec<Value>> {
    let convert = |field: &Value| {
        json!({
            "Name": field["name"], "Type": field["type"], "Description": field["description"],
            "Required": field["mode"] == "REQUIRED", "Repeated": field["mode"] == "REPEATED",
            "Schema": schema_info(field),
        })
    };
    Some(schema["fields"].as_array()?.iter().map(convert).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_numbers_keep_their_digits() {
        let row = r#"{"a\\":9007199254740993,"b":"\" 9007199254740993","c":[-1.5e3,0.12345678901234567,true]}"#;
        let quoted = r#"{"a\\":"9007199254740993","b":"\" 9007199254740993","c":[-1.5e3,"0.12345678901234567",true]}"#;
        assert_eq!(quote_long_numbers(row), quoted);
    }

    #[test]
    fn a_parameter_gets_a_type_that_holds_its_value() {
        let kind = |json: &str| parameter("p", json, None).map(|(kind, _)| kind);
        assert_eq!(kind("0.30000000000000004").unwrap()["type"], "FLOAT64");
        assert_eq!(kind("12345678901234567.89").unwrap()["type"], "BIGNUMERIC");
        assert_eq!(kind("[null, 1]").unwrap()["arrayType"]["type"], "INT64");
        assert!(kind(r#"[1, "a"]"#).is_err());
    }

    #[test]
    fn times_cover_bigquerys_range() {
        let times = [0, -1, 253_402_300_799_999_999].map(rfc3339);
        assert_eq!(times, ["1970-01-01T00:00:00Z", "1969-12-31T23:59:59.999999Z", "9999-12-31T23:59:59.999999Z"]);
    }
}
