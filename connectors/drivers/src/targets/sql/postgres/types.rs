//! How a parameter gets to each of PostgreSQL's types without being changed.

use sqlx::TypeInfo as _;
use sqlx::postgres::{PgTypeInfo, PgTypeKind};

use crate::targets::sql::form::ParameterForm;

/// The size of the type `name`.
const MAX_NAME_BYTES: usize = 63;

/// How a value gets to a parameter or a column.
pub(super) struct Conversion {
    pub(super) form: ParameterForm,
    pub(super) cast: String,
}

impl Conversion {
    pub(super) fn to(kind: &PgTypeInfo) -> Self {
        Self { form: form(kind), cast: cast(kind) }
    }
}

fn form(kind: &PgTypeInfo) -> ParameterForm {
    match (kind.name(), kind.kind()) {
        (_, PgTypeKind::Domain(base)) => form(base),
        ("BYTEA", _) => ParameterForm::Bytes,
        ("JSON" | "JSONB", _) => ParameterForm::Json,
        (name, _) if name.rsplit('.').next() == Some("hstore") => ParameterForm::Hstore,
        ("BIT", _) => ParameterForm::Bits,
        ("VARBIT", _) => ParameterForm::VaryingBits,
        ("DATE", _) => ParameterForm::Date,
        ("TIME", _) => ParameterForm::Time,
        (_, PgTypeKind::Range(bound)) if zoned_type(bound).is_some() => ParameterForm::LocalRange,
        ("NAME", _) => ParameterForm::ShortText(MAX_NAME_BYTES),
        ("\"CHAR\"", _) => ParameterForm::ShortText(1),
        ("INT2" | "INT4" | "INT8", _) => ParameterForm::Integer,
        ("TIMESTAMP" | "TIMESTAMPTZ", _) => ParameterForm::DateTime,
        (_, PgTypeKind::Array(element)) => ParameterForm::Array(form(element).into()),
        _ => ParameterForm::Scalar,
    }
}

/// Returns the cast from text or bytes to a type.
///
/// An explicit cast cuts a value to the length of its type, whereas the assignment to a column rejects it. So the type
/// must have no length. A domain may have one, and `char` and `bit` alone mean a length of 1.
fn cast(kind: &PgTypeInfo) -> String {
    if let PgTypeKind::Domain(base) = kind.kind() {
        return cast(base);
    }

    match kind.name() {
        _ if form(kind) == ParameterForm::Bytes => "bytea".into(),
        "CHAR" => "text::bpchar".into(),
        "CHAR[]" => "text::bpchar[]".into(),
        name @ ("\"CHAR\"" | "\"CHAR\"[]") => format!("text::{}", name.to_lowercase()),
        "BIT" => "text::varbit".into(),
        "BIT[]" => "text::varbit[]".into(),
        name => format!("text::{}{name}", zoned_type(kind).map(|zoned| format!("{zoned}::")).unwrap_or_default()),
    }
}

/// Returns the type through which text gets to a `timestamp`. Parsing it directly would drop its offset, whereas this
/// converts it to the session's time zone.
fn zoned_type(kind: &PgTypeInfo) -> Option<String> {
    match (kind.name(), kind.kind()) {
        (_, PgTypeKind::Domain(base)) => zoned_type(base),
        (_, PgTypeKind::Array(element)) => zoned_type(element).map(|zoned| zoned + "[]"),
        ("TIMESTAMP", _) => Some("timestamptz".to_owned()),
        _ => None,
    }
}
