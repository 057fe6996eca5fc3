//! The HTTP statuses whose outcome a binding sets itself.

use std::collections::BTreeMap;

use kubemq_connectors::{Failure, FailureClass, Field, Values};

use crate::http::{self, Reply, status_failure};

pub(crate) const SUCCESS: Field =
    Field::list("success_statuses", "further statuses that confirm a message, such as `404,409`");
pub(crate) const RETRYABLE: Field =
    Field::list("retryable_statuses", "statuses that count against a message's receive limit");
pub(crate) const PERMANENT: Field =
    Field::list("permanent_statuses", "statuses after which `on_error` applies at once");

/// The class of each listed status; `None` for a success.
pub(crate) struct Statuses(BTreeMap<u16, Option<FailureClass>>);

impl Statuses {
    pub(crate) fn read(values: &Values) -> Result<Self, Failure> {
        let lists = [
            (SUCCESS.name, None),
            (RETRYABLE.name, Some(FailureClass::Retryable)),
            (PERMANENT.name, Some(FailureClass::Permanent)),
        ];

        let mut classes = BTreeMap::new();
        for (name, class) in lists {
            for text in values.list(name) {
                let Ok(status @ 200..=599) = text.parse::<u16>() else {
                    return Err(Failure::permanent(format_args!("`{name}`: `{text}` is not a status from 200 to 599")));
                };
                if classes.insert(status, class).is_some_and(|other| other != class) {
                    return Err(Failure::permanent(format_args!("`{name}`: {status} is in two lists; remove one")));
                }
            }
        }

        Ok(Self(classes))
    }

    /// Like [`http::check`], but the listed statuses take precedence.
    pub(crate) fn check(&self, reply: &Reply, sender_reads_response: bool) -> Result<(), Failure> {
        let body = reply.body.as_deref().unwrap_or_default();
        match self.0.get(&reply.status.as_u16()) {
            None => http::check(reply.status, &reply.headers, body, sender_reads_response),
            Some(None) => Ok(()),
            Some(Some(class)) => Err(status_failure(reply.status, body).with_class(*class)),
        }
    }
}

#[cfg(test)]
mod tests {
    use reqwest::StatusCode;
    use reqwest::header::HeaderMap;

    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<Statuses, Failure> {
        Statuses::read(&Values::check(&[&[SUCCESS, RETRYABLE, PERMANENT]], settings.iter().copied())?)
    }

    #[test]
    fn listed_statuses_override_the_defaults() {
        let statuses = read(&[(SUCCESS.name, "409"), (RETRYABLE.name, "202, 500"), (PERMANENT.name, "404")]).unwrap();
        let class = |status| {
            let reply = Reply { status: StatusCode::from_u16(status).unwrap(), headers: HeaderMap::new(), body: None };
            statuses.check(&reply, false).err().map(|failure| failure.class())
        };

        assert_eq!([200, 409].map(class), [None; 2]);
        assert_eq!([202, 500].map(class), [Some(FailureClass::Retryable); 2]);
        assert_eq!([404, 503].map(class), [Some(FailureClass::Permanent), Some(FailureClass::Unavailable)]);
    }

    #[test]
    fn invalid_and_contradictory_statuses_are_rejected() {
        assert!(read(&[(SUCCESS.name, "4xx")]).is_err());
        assert!(read(&[(SUCCESS.name, "600")]).is_err());
        assert!(read(&[(SUCCESS.name, "404"), (PERMANENT.name, "404")]).is_err());
    }
}
