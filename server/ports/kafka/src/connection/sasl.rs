//! The SASL mechanisms. They accept the tokens and the passwords of the other ports.

use kubemq_access::Credentials;
use kubemq_access::users::ScramHash;

use super::MAX_LOGIN_REQUEST_BYTES;

/// A supported mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mechanism {
    /// RFC 4616. The password is a user's or a token, and the user is the client id.
    Plain,
    /// RFC 7628.
    OAuthBearer,
    /// RFC 5802, for users.
    Scram(ScramHash),
}

/// What a client logs in with.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SaslLogin<'a> {
    pub(super) user: Option<&'a str>,
    pub(super) token: &'a str,
}

impl Mechanism {
    pub(super) fn offered(has_users: bool) -> &'static [Self] {
        if has_users {
            &[Self::Plain, Self::OAuthBearer, Self::Scram(ScramHash::Sha256), Self::Scram(ScramHash::Sha512)]
        } else {
            &[Self::Plain, Self::OAuthBearer]
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
        }
    }

    /// Parses the client's message. Returns `None` if it is malformed or too large.
    pub(super) fn credentials(self, message: &[u8]) -> Option<SaslLogin<'_>> {
        let message = text(message)?;
        match self {
            Self::Plain => {
                let (acts_as, rest) = message.split_once('\0')?;
                let (user, token) = rest.split_once('\0')?;
                let credentials = SaslLogin { user: Some(user).filter(|user| !user.is_empty()), token };
                (acts_as.is_empty() || acts_as == user).then_some(credentials)
            }
            Self::OAuthBearer => {
                let value = message.split('\x01').skip(1).find_map(|pair| pair.strip_prefix("auth="))?;
                let (scheme, token) = value.split_once(' ')?;
                scheme.eq_ignore_ascii_case("Bearer").then_some(SaslLogin { user: None, token: token.trim() })
            }
            // Its messages carry no secret.
            Self::Scram(_) => None,
        }
    }
}

/// Returns the text of a client's message, unless it is not UTF-8 or too large.
pub(super) fn text(message: &[u8]) -> Option<&str> {
    // A client that counts as logged in may send large requests, and its connection keeps the user's name.
    std::str::from_utf8(message).ok().filter(|message| message.len() <= MAX_LOGIN_REQUEST_BYTES)
}

/// Reads a client's token with the same result as on the other ports, which carry only printable ASCII.
pub(super) fn parse_token(token: &str) -> Credentials<'_> {
    if token.bytes().any(|byte| byte.is_ascii_control() && byte != b'\t') {
        Credentials::None
    } else if token.is_ascii() {
        Credentials::parse(token)
    } else {
        Credentials::Malformed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printable_ascii_is_a_token() {
        assert!(matches!(parse_token("Bearer t"), Credentials::Token("t")));
        assert!(matches!(parse_token("shop:pass\nword"), Credentials::None));
        assert!(matches!(parse_token("shop:contraseña"), Credentials::Malformed));
    }

    #[test]
    fn a_message_is_no_larger_than_a_request_before_the_login() {
        let message = ["", &"u".repeat(MAX_LOGIN_REQUEST_BYTES), "t"].join("\0");
        assert!(Mechanism::Plain.credentials(message.as_bytes()).is_none());
    }

    #[test]
    fn messages_are_parsed_or_rejected() {
        let valid = |user| Some(SaslLogin { user, token: "t" });
        let rows = [
            (Mechanism::Plain, "\0shop\0t", valid(Some("shop"))),
            (Mechanism::Plain, "shop\0shop\0t", valid(Some("shop"))),
            (Mechanism::Plain, "\0\0t", valid(None)),
            (Mechanism::Plain, "admin\0shop\0t", None),
            (Mechanism::Plain, "shop\0t", None),
            (Mechanism::OAuthBearer, "n,,\x01auth=Bearer t\x01\x01", valid(None)),
            (Mechanism::OAuthBearer, "n,a=shop,\x01host=h\x01auth=bearer t\x01x=y\x01\x01", valid(None)),
            (Mechanism::OAuthBearer, "n,,\x01auth=Basic t\x01\x01", None),
            (Mechanism::OAuthBearer, "\x01", None),
        ];
        for (mechanism, message, expected) in rows {
            assert_eq!(mechanism.credentials(message.as_bytes()), expected, "{message:?}");
        }
    }
}
