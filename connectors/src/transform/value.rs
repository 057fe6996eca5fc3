//! The values of a program, with their order and arithmetic. Every operation draws on the [budget](super::budget).

use std::cmp::Ordering;
use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use indexmap::IndexMap;
use jaq_core::ops::Math;
use memchr::memmem;

use super::budget::{self, Exceeded, MAX_DEPTH};
use super::number::Number;

pub(super) type Error = jaq_core::Error<Value>;
pub(super) type Outcome<T = Value> = Result<T, Error>;
pub(super) type Members = IndexMap<Bytes, Value>;

/// The memory of an array's element, and of an object's member, with the spare capacity of their containers.
pub(super) const ELEMENT_BYTES: usize = 2 * size_of::<Value>();
pub(super) const MEMBER_BYTES: usize = 3 * size_of::<Value>();
/// The memory of an empty container.
const CONTAINER_BYTES: usize = 96;
/// How much of a string or a number an error quotes.
const MAX_QUOTED_BYTES: usize = 40;

#[derive(Clone, Debug, Default)]
pub(super) enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    /// Usually UTF-8, but a binary body is a string too.
    String(Bytes),
    Array(Nested<Vec<Value>>),
    Object(Nested<Members>),
}

/// The content of an array or an object, which is copied when a shared one is changed.
#[derive(Clone, Debug)]
pub(super) struct Nested<T> {
    content: Rc<T>,
    /// An upper bound for its levels, which bounds every recursion over a value.
    depth: u8,
}

impl<T> std::ops::Deref for Nested<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.content
    }
}

impl<T: Clone + Default> Nested<T> {
    pub(super) fn new() -> Self {
        budget::allocate(CONTAINER_BYTES);
        Self { content: Rc::default(), depth: 1 }
    }

    /// Returns the content for a change. `bytes` is the size of a copy.
    fn unshared(&mut self, bytes: usize) -> &mut T {
        if Rc::strong_count(&self.content) > 1 {
            budget::allocate(CONTAINER_BYTES + bytes);
        }
        Rc::make_mut(&mut self.content)
    }

    /// Prepares a value for being stored in this container.
    fn admit(&mut self, value: Value) -> Value {
        let depth = match &value {
            Value::Array(items) => items.depth,
            Value::Object(members) => members.depth,
            _ => return value,
        };
        if depth >= MAX_DEPTH {
            budget::abort(Exceeded::Depth);
        }
        self.depth = self.depth.max(depth + 1);
        value
    }
}

impl Nested<Vec<Value>> {
    /// Returns the elements for a change that adds none.
    pub(super) fn edit(&mut self) -> &mut Vec<Value> {
        self.unshared(self.len() * ELEMENT_BYTES)
    }

    pub(super) fn push(&mut self, value: Value) {
        budget::allocate(ELEMENT_BYTES);
        let value = self.admit(value);
        self.edit().push(value);
    }

    pub(super) fn set(&mut self, index: usize, value: Value) {
        while self.len() <= index {
            self.push(Value::Null);
        }
        let value = self.admit(value);
        self.edit()[index] = value;
    }
}

impl Nested<Members> {
    /// Returns the members for a change that adds none.
    pub(super) fn edit(&mut self) -> &mut Members {
        self.unshared(self.len() * MEMBER_BYTES)
    }

    pub(super) fn insert(&mut self, name: Bytes, value: Value) {
        budget::scan(name.len());
        let value = self.admit(value);
        if self.edit().insert(name, value).is_none() {
            budget::allocate(MEMBER_BYTES);
        }
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<&Value> {
        budget::scan(name.len());
        self.get(name)
    }

    /// Returns the members in the order of their names.
    fn sorted(&self) -> Vec<(&Bytes, &Value)> {
        let mut members: Vec<_> = self.iter().collect();
        members.sort_unstable_by(|left, right| compare_bytes(left.0, right.0));
        members
    }
}

impl Value {
    pub(super) fn text(text: impl Into<Bytes>) -> Self {
        let text = text.into();
        budget::allocate(text.len());
        Self::String(text)
    }

    pub(super) fn integer(integer: impl TryInto<i128>) -> Self {
        Self::Number(Number::Integer(integer.try_into().unwrap_or(i128::MAX)))
    }

    pub(super) fn float(float: f64) -> Self {
        Self::Number(Number::Float(float))
    }

    pub(super) fn object<const N: usize>(members: [(&'static str, Self); N]) -> Self {
        let mut object = Nested::<Members>::new();
        object.edit().reserve(N);
        for (name, value) in members {
            object.insert(Bytes::from_static(name.as_bytes()), value);
        }
        Self::Object(object)
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(super) fn is_true(&self) -> bool {
        !matches!(self, Self::Null | Self::Bool(false))
    }

    pub(super) fn type_name(&self) -> &'static str {
        ["null", "boolean", "number", "string", "array", "object"][self.rank()]
    }

    fn rank(&self) -> usize {
        match self {
            Self::Null => 0,
            Self::Bool(_) => 1,
            Self::Number(_) => 2,
            Self::String(_) => 3,
            Self::Array(_) => 4,
            Self::Object(_) => 5,
        }
    }

    /// Returns a string, and counts the steps for reading it.
    pub(super) fn as_bytes(&self) -> Outcome<&Bytes> {
        let Self::String(text) = self else { return Err(Error::typ(self.clone(), "a string")) };
        budget::scan(text.len());
        Ok(text)
    }

    pub(super) fn as_str(&self) -> Outcome<&str> {
        std::str::from_utf8(self.as_bytes()?).map_err(|_| Error::str("a string is not valid UTF-8"))
    }

    pub(super) fn as_number(&self) -> Outcome<&Number> {
        if let Self::Number(number) = self { Ok(number) } else { Err(Error::typ(self.clone(), "a number")) }
    }

    /// Returns an array, and counts the steps for reading it.
    pub(super) fn as_array(&self) -> Outcome<&[Self]> {
        let Self::Array(items) = self else { return Err(Error::typ(self.clone(), "an array")) };
        budget::step(items.len());
        Ok(items)
    }

    /// Returns whether this is `original` itself, as opposed to an equal value, which may be written differently.
    pub(super) fn is_same(&self, original: &Self) -> bool {
        match (self, original) {
            (Self::Array(left), Self::Array(right)) => Rc::ptr_eq(&left.content, &right.content),
            (Self::Object(left), Self::Object(right)) => Rc::ptr_eq(&left.content, &right.content),
            (Self::String(left), Self::String(right))
            | (Self::Number(Number::Literal(left)), Self::Number(Number::Literal(right))) => {
                std::ptr::eq(&raw const left[..], &raw const right[..])
            }
            (Self::Number(Number::Integer(left)), Self::Number(Number::Integer(right))) => left == right,
            (Self::Number(Number::Float(left)), Self::Number(Number::Float(right))) => {
                left.to_bits() == right.to_bits()
            }
            (Self::Bool(left), Self::Bool(right)) => left == right,
            _ => self.is_null() && original.is_null(),
        }
    }

    pub(super) fn calculate(self, operator: Math, other: Self) -> Outcome {
        budget::step(1);
        Ok(match (self, operator, other) {
            (Self::Number(left), _, Self::Number(right)) => {
                Self::Number(left.calculate(operator, &right).ok_or_else(|| Error::str("cannot divide by zero"))?)
            }
            (Self::Null, Math::Add, value) | (value, Math::Add, Self::Null) => value,
            (Self::String(left), Math::Add, Self::String(right)) => {
                budget::allocate(left.len() + right.len());
                Self::String([left, right].concat().into())
            }
            (Self::Array(mut left), Math::Add, Self::Array(right)) => {
                right.iter().for_each(|item| left.push(item.clone()));
                Self::Array(left)
            }
            (Self::Object(left), Math::Add | Math::Mul, Self::Object(right)) => {
                Self::Object(merge(left, &right, operator == Math::Mul))
            }
            (Self::Array(left), Math::Sub, Self::Array(right)) => {
                left.iter().filter(|item| !right.contains(item)).cloned().collect()
            }
            (Self::String(text), Math::Mul, Self::Number(count))
            | (Self::Number(count), Math::Mul, Self::String(text)) => {
                repeat(&text, count.round(f64::floor).truncated())
            }
            (Self::String(text), Math::Div, Self::String(separator)) => split(&text, &separator),
            (left, _, right) => return Err(Error::math(left, operator, right)),
        })
    }
}

fn merge(mut left: Nested<Members>, right: &Members, is_deep: bool) -> Nested<Members> {
    for (name, value) in right {
        let merged = match (is_deep.then(|| left.find(name)).flatten(), value) {
            (Some(Value::Object(old)), Value::Object(new)) => Value::Object(merge(old.clone(), new, true)),
            _ => value.clone(),
        };
        left.insert(name.clone(), merged);
    }
    left
}

fn repeat(text: &[u8], count: i128) -> Value {
    if count < 0 {
        return Value::Null;
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    budget::allocate(text.len().saturating_mul(count));
    Value::String(text.repeat(count).into())
}

fn split(text: &Bytes, separator: &[u8]) -> Value {
    budget::scan(text.len() + separator.len());
    if text.is_empty() {
        return Value::Array(Nested::new());
    }
    let mut start = 0;
    let mut piece_until = |end: usize| {
        let piece = Value::String(text.slice(start..end));
        start = end + separator.len();
        piece
    };
    if separator.is_empty() {
        return character_starts(text).skip(1).chain([text.len()]).map(&mut piece_until).collect();
    }
    memmem::find_iter(text, separator).chain([text.len()]).map(piece_until).collect()
}

/// Returns the offset of each character.
pub(super) fn character_starts(text: &[u8]) -> impl Iterator<Item = usize> {
    budget::scan(text.len());
    (0..text.len()).filter(|at| *at == 0 || text[*at] & 0xc0 != 0x80)
}

fn compare_bytes(left: &[u8], right: &[u8]) -> Ordering {
    budget::scan(left.len().min(right.len()));
    left.cmp(right)
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        budget::step(1);
        match (self, other) {
            (Self::Bool(left), Self::Bool(right)) => left.cmp(right),
            (Self::Number(left), Self::Number(right)) => left.compare(right),
            (Self::String(left), Self::String(right)) => compare_bytes(left, right),
            (Self::Array(left), Self::Array(right)) => left.iter().cmp(right.iter()),
            (Self::Object(left), Self::Object(right)) => {
                let left = left.sorted();
                let right = right.sorted();
                let pairs = || left.iter().zip(&right);
                let names = pairs().map(|(left, right)| compare_bytes(left.0, right.0));
                let values = pairs().map(|(left, right)| left.1.cmp(right.1));
                let mut orders = names.chain([left.len().cmp(&right.len())]).chain(values);
                orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
            }
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

impl std::ops::Add for Value {
    type Output = Outcome;

    fn add(self, other: Self) -> Outcome {
        self.calculate(Math::Add, other)
    }
}

impl std::ops::Neg for Value {
    type Output = Outcome;

    fn neg(self) -> Outcome {
        Ok(Self::Number(self.as_number()?.negate()))
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::text(text)
    }
}

impl FromIterator<Self> for Value {
    fn from_iter<T: IntoIterator<Item = Self>>(items: T) -> Self {
        let mut array = Nested::<Vec<Self>>::new();
        items.into_iter().for_each(|item| array.push(item));
        Self::Array(array)
    }
}

/// The short form for errors.
impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => formatter.write_str("null"),
            Self::Bool(flag) => write!(formatter, "{flag}"),
            Self::Number(Number::Literal(text)) => formatter.write_str(&excerpt(text, MAX_QUOTED_BYTES)),
            Self::Number(number) => write!(formatter, "{number}"),
            Self::String(text) => write!(formatter, "the string {:?}", excerpt(text, MAX_QUOTED_BYTES)),
            Self::Array(_) => formatter.write_str("an array"),
            Self::Object(_) => formatter.write_str("an object"),
        }
    }
}

/// Returns the start of a string.
pub(super) fn excerpt(text: &[u8], max_bytes: usize) -> String {
    let start = String::from_utf8_lossy(&text[..text.len().min(max_bytes)]);
    if text.len() > max_bytes { format!("{}…", start.trim_end_matches('\u{fffd}')) } else { start.into_owned() }
}
