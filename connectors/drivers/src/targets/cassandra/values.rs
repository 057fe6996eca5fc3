//! Converts the values for placeholders to the types that the server asks for.

use jiff::civil::{Date, Time};
use jiff::{Span, Timestamp};
use kubemq_connectors::Failure;
use scylla::frame::response::result::{CollectionType, ColumnType, NativeType};
use scylla::statement::prepared::PreparedStatement;
use scylla::value::{
    Counter, CqlDate, CqlDecimal, CqlDuration, CqlTime, CqlTimestamp, CqlTimeuuid, CqlValue, CqlVarint, MaybeUnset,
};
use serde_json::value::RawValue;

use super::numbers;
use crate::targets::sql::argument::{Argument, members};
use crate::targets::sql::describe_error;
use crate::targets::sql::form::ParameterForm;

/// The number that a `date` has for the Unix epoch.
pub(super) const EPOCH_DAY: i64 = 1 << 31;

pub(super) type Bound = Vec<MaybeUnset<Option<CqlValue>>>;

/// Converts the values for a statement.
pub(super) fn bind(prepared: &PreparedStatement, arguments: &[Option<Argument>]) -> Result<Bound, Failure> {
    let columns = prepared.get_variable_col_specs();
    if columns.len() != arguments.len() {
        return Err(Failure::permanent("write placeholders as `:NAME`, not as `?`"));
    }
    let mut bound = Vec::with_capacity(arguments.len());
    for (column, argument) in columns.iter().zip(arguments) {
        let invalid =
            |reason| Failure::permanent(format_args!("the value for `{}` is invalid: {reason}", column.name()));
        let value = argument.as_ref().map(|argument| convert(argument, column.typ())).transpose().map_err(invalid)?;
        bound.push(MaybeUnset::from_option(value));
    }
    Ok(bound)
}

fn convert(argument: &Argument, typ: &ColumnType<'_>) -> Result<Option<CqlValue>, String> {
    if *typ == ColumnType::Native(NativeType::Blob) {
        return Ok(argument.bytes().map_err(|error| describe_error(&error))?.map(CqlValue::Blob));
    }
    let form = if *typ == ColumnType::Native(NativeType::Time) { ParameterForm::Time } else { ParameterForm::Scalar };
    let Some(text) = argument.text(&form).map_err(|error| describe_error(&error))? else {
        return Ok(None);
    };
    let items = || serde_json::from_str::<Vec<&RawValue>>(&text).map_err(|_| "it is not a JSON array".to_owned());
    let fields = || members(text.as_bytes()).map_err(|_| "it is not a JSON object".to_owned());
    let is_typed = matches!(argument, Argument::TypedArray(_));
    let nested = |json: &RawValue, typ: &ColumnType<'_>| convert(&Argument::from_field(json.get(), is_typed), typ);
    let element =
        |json: &RawValue, typ: &ColumnType<'_>| nested(json, typ)?.ok_or_else(|| "it contains `null`".to_owned());
    let elements =
        |typ: &ColumnType<'_>| items()?.into_iter().map(|item| element(item, typ)).collect::<Result<Vec<_>, _>>();
    Ok(Some(match typ {
        ColumnType::Native(NativeType::Text) => CqlValue::Text(text.into_owned()),
        ColumnType::Native(native @ NativeType::Timestamp) => scalar(&text, native)
            .ok_or("it does not fit the type timestamp: use RFC 3339 with an offset, or milliseconds since 1970")?,
        ColumnType::Native(native) => scalar(&text, native)
            .ok_or_else(|| format!("it does not fit the type {}", format!("{native:?}").to_lowercase()))?,
        ColumnType::Collection { typ: CollectionType::List(typ), .. } => CqlValue::List(elements(typ)?),
        ColumnType::Collection { typ: CollectionType::Set(typ), .. } => CqlValue::Set(elements(typ)?),
        ColumnType::Vector { typ, .. } => CqlValue::Vector(elements(typ)?),
        ColumnType::Collection { typ: CollectionType::Map(key_type, value_type), .. } => {
            let mut entries = Vec::new();
            for (key, value) in fields()? {
                let key = convert(&Argument::Text(key), key_type)?.ok_or("it contains `null`")?;
                entries.push((key, element(value, value_type)?));
            }
            CqlValue::Map(entries)
        }
        ColumnType::Tuple(types) => {
            let items = Some(items()?).filter(|items| items.len() == types.len());
            let items = items.ok_or_else(|| format!("it does not have {} items", types.len()))?;
            CqlValue::Tuple(
                items.into_iter().zip(types).map(|(item, typ)| nested(item, typ)).collect::<Result<_, _>>()?,
            )
        }
        ColumnType::UserDefinedType { definition, .. } => {
            let mut given = fields()?;
            let mut fields = Vec::new();
            for (name, typ) in &definition.field_types {
                let value = given.remove(&**name).map(|json| nested(json, typ)).transpose()?;
                fields.push((name.to_string(), value.flatten()));
            }
            if let Some(unknown) = given.keys().next() {
                return Err(format!("the type {} has no field `{unknown}`", definition.name));
            }
            CqlValue::UserDefinedType {
                keyspace: definition.keyspace.to_string(),
                name: definition.name.to_string(),
                fields,
            }
        }
        _ => return Err("its type is not supported".to_owned()),
    }))
}

fn scalar(text: &str, typ: &NativeType) -> Option<CqlValue> {
    // A number that is too large would become infinite.
    let names_no_number = !text.contains(|character: char| character.is_ascii_digit());
    Some(match typ {
        NativeType::Ascii if text.is_ascii() => CqlValue::Ascii(text.to_owned()),
        NativeType::Boolean => CqlValue::Boolean(text.parse().ok()?),
        NativeType::TinyInt => CqlValue::TinyInt(text.parse().ok()?),
        NativeType::SmallInt => CqlValue::SmallInt(text.parse().ok()?),
        NativeType::Int => CqlValue::Int(text.parse().ok()?),
        NativeType::BigInt => CqlValue::BigInt(text.parse().ok()?),
        NativeType::Counter => CqlValue::Counter(Counter(text.parse().ok()?)),
        NativeType::Float => CqlValue::Float(text.parse().ok().filter(|it: &f32| it.is_finite() || names_no_number)?),
        NativeType::Double => CqlValue::Double(text.parse().ok().filter(|it: &f64| it.is_finite() || names_no_number)?),
        NativeType::Varint => CqlValue::Varint(CqlVarint::from_signed_bytes_be(numbers::parse_varint(text)?)),
        NativeType::Decimal => {
            let (unscaled, scale) = numbers::parse_decimal(text)?;
            CqlValue::Decimal(CqlDecimal::from_signed_be_bytes_and_exponent(unscaled, scale))
        }
        NativeType::Timestamp => {
            let milliseconds = text.parse().ok().or_else(|| Some(text.parse::<Timestamp>().ok()?.as_millisecond()));
            CqlValue::Timestamp(CqlTimestamp(milliseconds?))
        }
        NativeType::Date => {
            let since_epoch = text.parse::<Date>().ok()?.duration_since(Date::constant(1970, 1, 1));
            CqlValue::Date(CqlDate(u32::try_from(EPOCH_DAY + since_epoch.as_hours() / 24).ok()?))
        }
        NativeType::Time => {
            let since_midnight = text.parse::<Time>().ok()?.duration_since(Time::midnight());
            CqlValue::Time(CqlTime(i64::try_from(since_midnight.as_nanos()).ok()?))
        }
        NativeType::Duration => CqlValue::Duration(duration(text.parse().ok()?)?),
        NativeType::Inet => CqlValue::Inet(text.parse().ok()?),
        NativeType::Uuid => CqlValue::Uuid(text.parse().ok()?),
        NativeType::Timeuuid => CqlValue::Timeuuid(text.parse::<CqlTimeuuid>().ok()?),
        _ => return None,
    })
}

fn duration(span: Span) -> Option<CqlDuration> {
    let minutes = i128::from(span.get_hours()) * 60 + i128::from(span.get_minutes());
    let milliseconds = (minutes * 60 + i128::from(span.get_seconds())) * 1000 + i128::from(span.get_milliseconds());
    let nanoseconds =
        (milliseconds * 1000 + i128::from(span.get_microseconds())) * 1000 + i128::from(span.get_nanoseconds());
    Some(CqlDuration {
        months: i32::from(span.get_years()) * 12 + span.get_months(),
        days: span.get_weeks() * 7 + span.get_days(),
        nanoseconds: nanoseconds.try_into().ok()?,
    })
}
