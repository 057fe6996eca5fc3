//! Parses the two common formats of a MySQL connection string.

use std::str::FromStr;

use kubemq_connectors::{Failure, Values};
use sqlx::ConnectOptions as _;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};

/// Reads a binding's `connection` and `ca_cert`.
pub(super) fn read(values: &Values) -> Result<MySqlConnectOptions, Failure> {
    let invalid =
        |reason: &dyn std::fmt::Display| Failure::permanent(format_args!("`connection` is invalid: {reason}"));
    let text = values.text("connection").trim();
    // The database name starts after the last slash, because a password may contain a slash or a question mark.
    let name = text.rfind('/').map_or(0, |slash| slash + 1);
    let query = text[name..].find('?').map_or(text.len(), |at| name + at);
    let mut options = if text.starts_with("mysql://") {
        MySqlConnectOptions::from_str(&text[..query]).map_err(|error| invalid(&error))?
    } else {
        parse_dsn(&text[..query]).map_err(|error| invalid(&error))?
    };
    let mut mode = None;
    for (name, value) in form_urlencoded::parse(text[query..].trim_start_matches('?').as_bytes()) {
        options = match &*name {
            "charset" => options.charset(value.split(',').next().unwrap_or("utf8mb4")),
            "collation" => options.collation(&value),
            "time_zone" => options.timezone(Some(value.trim_matches('\'').to_owned())),
            "tls" | "ssl-mode" | "sslmode" => {
                mode = Some(match &*value.to_ascii_lowercase() {
                    "false" => MySqlSslMode::Disabled,
                    "true" => MySqlSslMode::VerifyIdentity,
                    "skip-verify" => MySqlSslMode::Required,
                    other => MySqlSslMode::from_str(other).map_err(|error| invalid(&error))?,
                });
                options
            }
            // Ignore settings of another driver, such as time parsing and timeouts.
            _ => options,
        };
    }
    if let Some(certificates) = values.optional("ca_cert") {
        options = options.ssl_ca_from_pem(certificates.as_bytes().to_vec());
        mode = mode.or(Some(MySqlSslMode::VerifyIdentity));
    }
    Ok(options
        .ssl_mode(mode.unwrap_or(MySqlSslMode::Preferred))
        .pipes_as_concat(false)
        .no_engine_substitution(false)
        .disable_statement_logging())
}

/// Parses `user:password@(host:port)/database`, optionally with `tcp` or `unix` before the parenthesis.
fn parse_dsn(text: &str) -> Result<MySqlConnectOptions, &'static str> {
    let expected = "it is not of the form user:password@(host:port)/database";
    let (server, database) = text.rsplit_once('/').ok_or(expected)?;
    // A socket path contains slashes too.
    let (server, database) = match text.rfind(")/") {
        Some(end) => (&text[..=end], &text[end + 2..]),
        None => (server, database),
    };
    let (login, server) = server.rsplit_once('@').unwrap_or(("", server));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (network, server) = match server.split_once('(') {
        Some((network, server)) => (network, server.strip_suffix(')').ok_or(expected)?),
        None => ("tcp", server),
    };
    let mut options = MySqlConnectOptions::new();
    if !user.is_empty() {
        options = options.username(user);
    }
    if !password.is_empty() {
        options = options.password(password);
    }
    if !database.is_empty() {
        options = options.database(database);
    }
    if network == "unix" {
        return Ok(options.socket(server));
    }
    let (host, port) = match server.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => {
            (host, port.parse().map_err(|_| "the port is not a valid port number")?)
        }
        _ => (server, 3306),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Ok(options.host(if host.is_empty() { "localhost" } else { host }).port(port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::Field;

    fn read(connection: &str) -> Result<MySqlConnectOptions, String> {
        const FIELDS: &[Field] = &[Field::text("connection", ""), Field::text("ca_cert", "")];
        let values = Values::check(&[FIELDS], [("connection", connection)]).unwrap();
        super::read(&values).map_err(|failure| failure.to_string())
    }

    #[test]
    fn both_formats_are_parsed() {
        for text in [
            "u:p@/w@(h:3307)/d?parseTime=True&tls=false",
            "u:p@/w@tcp(h:3307)/d?tls=false",
            "mysql://u:p%40%2Fw@h:3307/d?tls=false",
        ] {
            let options = read(text).unwrap();
            assert_eq!((options.get_host(), options.get_port(), options.get_username()), ("h", 3307, "u"));
            assert_eq!(options.get_database(), Some("d"));
            assert_eq!(options.to_url_lossy().password(), Some("p%40%2Fw"));
            assert!(matches!(options.get_ssl_mode(), MySqlSslMode::Disabled));
        }
        assert_eq!(read("u@unix(/run/s.sock)/d").unwrap().get_socket().unwrap().to_str(), Some("/run/s.sock"));
        assert_eq!((read("@(h)/").unwrap().get_host(), read("@([::1]:1)/").unwrap().get_host()), ("h", "::1"));
    }

    #[test]
    fn parse_errors_do_not_reveal_the_password() {
        for text in ["u:secret", "u:secret@(h:x)/d", "u:secret@(h/d", "mysql://u:secret@h:x/d"] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with("`connection` is invalid"), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
