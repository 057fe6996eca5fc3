//! The declaration of an exchange.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kubemq_broker::Channel;
use kubemq_proto::amqp::{Table, Value};

use super::arguments::unsupported;
use super::{DECLARATION, Unreadable, put_field, take_field, take_flag, take_table};
use crate::exception::{Code, Exception, shown};

const DELAYED: &str = "x-delayed-message";
const DELAYED_TYPE: &str = "x-delayed-type";
const ALTERNATE: &str = "alternate-exchange";

/// The exchanges that every virtual host has. One is stored only once it has a binding.
pub(crate) const PREDECLARED: [(&[u8], ExchangeKind); 5] = [
    (b"amq.direct", ExchangeKind::Direct),
    (b"amq.fanout", ExchangeKind::Fanout),
    (b"amq.topic", ExchangeKind::Topic),
    (b"amq.headers", ExchangeKind::Headers),
    (b"amq.match", ExchangeKind::Headers),
];

/// How an exchange matches messages with its bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ExchangeKind {
    /// By the whole routing key.
    Direct = 1,
    /// Every binding matches.
    Fanout = 2,
    /// By a pattern of the routing key's words.
    Topic = 3,
    /// By the headers.
    Headers = 4,
}

impl ExchangeKind {
    const ALL: [Self; 4] = [Self::Direct, Self::Fanout, Self::Topic, Self::Headers];

    /// Returns its name in a declaration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
        }
    }

    fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name().as_bytes() == name)
    }
}

/// What a client states about an exchange.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExchangeDeclaration {
    /// Its type, such as `topic` or `x-delayed-message`.
    pub kind: Bytes,
    /// Only compared with later declarations: every exchange is durable.
    pub durable: bool,
    /// Whether it is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether only other exchanges may send to it.
    pub internal: bool,
    /// Its arguments.
    pub arguments: Table,
    /// Arguments from an imported policy, which apply unless `arguments` has the same, and are never compared.
    pub defaults: Table,
}

/// What routing needs of a declaration. It leads the document, so that routing decodes no table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExchangeSummary {
    pub kind: ExchangeKind,
    pub is_delayed: bool,
    pub auto_delete: bool,
    pub internal: bool,
    /// The name of the exchange that gets what matches no binding.
    pub alternate: Option<Bytes>,
}

impl ExchangeDeclaration {
    pub(crate) fn predeclared(name: &[u8]) -> Option<Self> {
        let (_, kind) = PREDECLARED.into_iter().find(|(known, _)| *known == name)?;

        Some(Self { kind: kind.name().into(), durable: true, ..Self::default() })
    }

    /// Checks the type and the arguments. `exchange` describes the exchange in errors.
    pub(crate) fn summarize(&self, exchange: &str) -> Result<ExchangeSummary, Exception> {
        let invalid = |reason: String| Code::PreconditionFailed.because(reason);
        let is_delayed = self.kind == DELAYED;

        let kind = if is_delayed {
            let kind = self.arguments.get(DELAYED_TYPE).and_then(Value::as_str).unwrap_or_default();
            ExchangeKind::named(kind.as_bytes()).ok_or_else(|| {
                invalid(format!("Invalid argument, '{DELAYED_TYPE}' must be an existing exchange type"))
            })?
        } else {
            ExchangeKind::named(&self.kind)
                .ok_or_else(|| invalid(format!("invalid exchange type '{}'", shown(&self.kind))))?
        };

        for (name, _) in self.arguments.iter().chain(self.defaults.iter()) {
            if name.starts_with(b"x-") && name != DELAYED_TYPE {
                return Err(unsupported(name, exchange));
            }
        }

        let alternate = match self.arguments.get(ALTERNATE).or(self.defaults.get(ALTERNATE)) {
            None => None,
            Some(Value::Text(name)) => Some(name.clone()),
            Some(_) => return Err(invalid(format!("invalid arg '{ALTERNATE}' for {exchange}: it must be a string"))),
        };
        Ok(ExchangeSummary { kind, is_delayed, auto_delete: self.auto_delete, internal: self.internal, alternate })
    }

    /// Returns whether an argument must be the same in every declaration.
    pub(crate) fn is_compared(name: &[u8]) -> bool {
        name == ALTERNATE.as_bytes() || name == DELAYED_TYPE.as_bytes()
    }

    pub(crate) fn encode(&self, summary: &ExchangeSummary) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(summary.kind as u8);
        for flag in [summary.is_delayed, summary.auto_delete, summary.internal, summary.alternate.is_some()] {
            out.put_u8(flag.into());
        }
        if let Some(alternate) = &summary.alternate {
            put_field(&mut out, alternate);
        }

        out.put_u8(self.durable.into());
        self.arguments.encode(&mut out);
        self.defaults.encode(&mut out);
        out.freeze()
    }

    /// Returns `None` for a channel that was created without a declaration.
    pub(crate) fn of(exchange: &Channel) -> Result<Option<Self>, Unreadable> {
        let Some(mut from) = exchange.documents().get(DECLARATION).cloned() else { return Ok(None) };
        let summary = ExchangeSummary::decode(&mut from)?;

        Ok(Some(Self {
            kind: if summary.is_delayed { DELAYED } else { summary.kind.name() }.into(),
            auto_delete: summary.auto_delete,
            internal: summary.internal,
            durable: take_flag(&mut from)?,
            arguments: take_table(&mut from)?,
            defaults: take_table(&mut from)?,
        }))
    }
}

impl ExchangeSummary {
    /// Returns `None` for a channel that is no declared exchange.
    pub(crate) fn of(channel: &Channel) -> Result<Option<Self>, Unreadable> {
        let document = channel.documents().get(DECLARATION).filter(|_| channel.kind() == kubemq_broker::Kind::Exchange);

        document.map(|document| Self::decode(&mut document.clone())).transpose()
    }

    fn decode(from: &mut Bytes) -> Result<Self, Unreadable> {
        let number = from.try_get_u8()?;

        Ok(Self {
            kind: ExchangeKind::ALL.into_iter().find(|kind| *kind as u8 == number).ok_or(Unreadable)?,
            is_delayed: take_flag(from)?,
            auto_delete: take_flag(from)?,
            internal: take_flag(from)?,
            alternate: take_flag(from)?.then(|| take_field(from)).transpose()?,
        })
    }
}
