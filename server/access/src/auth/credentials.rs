//! What a caller presents to prove who it is, whichever protocol carried it.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_proto::strings::Rejection;

/// The secret of a caller. SCRAM sends none, and has its own [exchange](super::users::ScramExchange).
#[derive(Clone)]
pub enum Credentials<'a> {
    /// The caller presented nothing.
    None,
    /// The caller presented something that is neither a token nor a password.
    Malformed,
    /// A token, without a scheme.
    Token(&'a str),
    /// A user's name and password.
    Password(NameAndPassword<'a>),
}

impl<'a> Credentials<'a> {
    /// Reads the text that a client was given as its token. That is a token or `NAME:PASSWORD`, either of which may
    /// follow `Bearer`, or it is `Basic` and `NAME:PASSWORD` in base64. No JWT has a colon.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let secret = match text.split_once(' ') {
            Some((scheme, secret)) if scheme.eq_ignore_ascii_case("Bearer") => secret,
            Some((scheme, encoded)) if scheme.eq_ignore_ascii_case("Basic") => {
                return NameAndPassword::from_base64(encoded).map_or(Self::Malformed, Self::Password);
            }
            None if text.is_empty() => return Self::None,
            _ => text,
        };

        let is_token = !secret.contains(' ');
        match secret.find(':') {
            Some(colon) => Self::Password(NameAndPassword { text: secret.into(), colon, is_token }),
            None if is_token => Self::Token(secret),
            None => Self::Malformed,
        }
    }

    /// Returns the credentials of a user, for a protocol that carries the name and the password separately.
    #[must_use]
    pub fn password(name: &str, password: &str) -> Self {
        Self::Password(NameAndPassword { text: format!("{name}:{password}").into(), colon: name.len(), is_token: true })
    }

    /// Returns the token. A node without users takes `NAME:PASSWORD` for one, and its rejection then explains that.
    pub(super) fn token(&self) -> Result<&str, Rejection> {
        match self {
            Self::None => Err(Rejection::NoToken),
            Self::Token(token) => Ok(token),
            Self::Password(login) if login.is_token => Ok(&login.text),
            Self::Password(_) | Self::Malformed => Err(Rejection::TokenHeader),
        }
    }
}

/// `NAME:PASSWORD`, as a caller sent it.
#[derive(Clone)]
pub struct NameAndPassword<'a> {
    text: Cow<'a, str>,
    colon: usize,
    /// Whether the text also has the form of a token.
    is_token: bool,
}

impl NameAndPassword<'_> {
    fn from_base64(encoded: &str) -> Option<Self> {
        let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        let colon = text.find(':')?;

        Some(Self { text: text.into(), colon, is_token: false })
    }

    pub(super) fn name(&self) -> &str {
        &self.text[..self.colon]
    }

    pub(super) fn password(&self) -> &str {
        debug_assert_eq!(self.text.as_bytes().get(self.colon), Some(&b':'), "a colon ends the name");
        &self.text[self.colon + 1..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_read_as_a_token_and_as_a_password() {
        let rows = [
            ("", Err(Rejection::NoToken), None),
            ("t", Ok("t"), None),
            ("bearer t", Ok("t"), None),
            ("Bearer ", Ok(""), None),
            (" ", Err(Rejection::TokenHeader), None),
            ("Other t", Err(Rejection::TokenHeader), None),
            ("Bearer t u", Err(Rejection::TokenHeader), None),
            ("a:b:c", Ok("a:b:c"), Some(("a", "b:c"))),
            ("Bearer a:b", Ok("a:b"), Some(("a", "b"))),
            ("a:b c", Err(Rejection::TokenHeader), Some(("a", "b c"))),
            ("Basic YTpi", Err(Rejection::TokenHeader), Some(("a", "b"))),
            ("Basic a:b", Err(Rejection::TokenHeader), None),
        ];

        for (text, token, login) in rows {
            let credentials = Credentials::parse(text);
            let found = match &credentials {
                Credentials::Password(found) => Some((found.name(), found.password())),
                _ => None,
            };
            assert_eq!(credentials.token(), token, "{text}");
            assert_eq!(found, login, "{text}");
        }
    }
}
