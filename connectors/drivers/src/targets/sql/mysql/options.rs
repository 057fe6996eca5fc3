//! Parses the two common formats of a MySQL connection string.

use std::str::FromStr;

use kubemq_connectors::{Failure, Values};
use kubemq_schema::address::Address;
use sqlx::ConnectOptions as _;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};

use crate::targets::sql::text::is_one_of;

/// The options of other drivers whose names look like those of system variables. Most have a capital letter instead.
const OTHER_DRIVERS: [&str; 7] =
    ["compress", "connect_timeout", "connection_limit", "loc", "pool_timeout", "sslaccept", "timeout"];

pub(super) struct Options {
    pub(super) driver: MySqlConnectOptions,
    /// The system variables to set in each session, with their values as SQL.
    pub(super) variables: Vec<(String, String)>,
}

/// Reads a binding's `connection` and `ca_cert`.
pub(super) fn read(values: &Values) -> Result<Options, Failure> {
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
    let mut skips_verification = false;
    let mut ca_setting = None;
    let mut variables = Vec::new();
    for (name, value) in form_urlencoded::parse(text[query..].trim_start_matches('?').as_bytes()) {
        options = match &*name {
            "charset" => options.charset(value.split(',').next().unwrap_or("utf8mb4")),
            "collation" => options.collation(&value),
            "socket" => options.socket(&*value),
            "ssl-ca" | "sslca" => {
                ca_setting = Some("ssl-ca");
                options.ssl_ca(&*value)
            }
            "ssl-cert" | "sslcert" => options.ssl_client_cert(&*value),
            "ssl-key" | "sslkey" => options.ssl_client_key(&*value),
            "allowCleartextPasswords" => options.enable_cleartext_plugin(matches!(&*value, "1" | "true")),
            "clientFoundRows" => options.found_rows(matches!(&*value, "1" | "true")),
            "time_zone" | "timezone" => options.timezone(Some(value.trim_matches('\'').to_owned())),
            "tls" | "ssl-mode" | "sslmode" | "sslMode" => {
                skips_verification = value.eq_ignore_ascii_case("skip-verify");
                mode = Some(match &*value.to_ascii_lowercase() {
                    "false" => MySqlSslMode::Disabled,
                    "true" => MySqlSslMode::VerifyIdentity,
                    "skip-verify" => MySqlSslMode::Required,
                    other => MySqlSslMode::from_str(other).map_err(|error| invalid(&error))?,
                });
                options
            }
            name if is_variable(name) => {
                variables.push((name.to_owned(), as_sql(&value)));
                options
            }
            // Ignore settings of another driver, such as time parsing and timeouts.
            _ => options,
        };
    }
    if let Some(certificates) = values.optional("ca_cert") {
        options = options.ssl_ca_from_pem(certificates.as_bytes().to_vec());
        ca_setting = Some("ca_cert");
    }
    let driver = options
        .ssl_mode(ssl_mode(mode, skips_verification, ca_setting)?)
        .pipes_as_concat(false)
        .no_engine_substitution(false)
        .disable_statement_logging();
    Ok(Options { driver, variables })
}

/// Returns the mode for the connection. `ca_setting` is the setting that gives a CA, if any does.
fn ssl_mode(
    mode: Option<MySqlSslMode>,
    skips_verification: bool,
    ca_setting: Option<&str>,
) -> Result<MySqlSslMode, Failure> {
    let Some(ca_setting) = ca_setting else { return Ok(mode.unwrap_or(MySqlSslMode::Preferred)) };

    match mode {
        Some(MySqlSslMode::VerifyCa) => Ok(MySqlSslMode::VerifyCa),
        // The driver also trusts the system's CAs, so only the name tells this server from any other.
        None | Some(MySqlSslMode::Required | MySqlSslMode::VerifyIdentity) if !skips_verification => {
            Ok(MySqlSslMode::VerifyIdentity)
        }
        _ => Err(Failure::permanent(format_args!(
            "`{ca_setting}` is set, but `tls` or `ssl-mode` in `connection` allows an unverified connection; write \
             `tls=true`, or remove `{ca_setting}`"
        ))),
    }
}

/// As in KubeMQ's driver, a parameter that is not the driver's own sets a system variable.
fn is_variable(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    is_plain && !name.is_empty() && !OTHER_DRIVERS.contains(&name)
}

/// Quotes a value, unless it is a literal already.
fn as_sql(value: &str) -> String {
    let is_literal = value.starts_with(['\'', '"'])
        || value.parse::<i64>().is_ok()
        || is_one_of(Some(value), &["default", "false", "true"]);
    if is_literal { value.to_owned() } else { format!("'{}'", value.replace('\'', "''")) }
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
    let default_host = if server.is_empty() || server.starts_with(':') { "localhost" } else { "" };
    let server = format!("{default_host}{server}");
    let address = Address::parse(&server).ok_or("the host or the port is not valid")?;
    Ok(options.host(address.host).port(address.port.unwrap_or(3306)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::Field;

    fn read(connection: &str) -> Result<MySqlConnectOptions, String> {
        const FIELDS: &[Field] = &[Field::text("connection", ""), Field::text("ca_cert", "")];
        let values = Values::check(&[FIELDS], [("connection", connection)]).unwrap();
        super::read(&values).map(|options| options.driver).map_err(|failure| failure.to_string())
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
    fn ca_always_means_verification() {
        let mode = |query: &str| read(&format!("u@(h)/d?{query}")).unwrap().get_ssl_mode();

        assert!(matches!(mode("ssl-ca=a"), MySqlSslMode::VerifyIdentity));
        assert!(matches!(mode("ssl-ca=a&ssl-mode=REQUIRED"), MySqlSslMode::VerifyIdentity));
        assert!(matches!(mode("ssl-mode=VERIFY_CA&ssl-ca=a"), MySqlSslMode::VerifyCa));
        assert!(matches!(mode("tls=skip-verify"), MySqlSslMode::Required));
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
