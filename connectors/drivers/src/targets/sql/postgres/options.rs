//! Parses the two common formats of a PostgreSQL connection string.

use std::net::IpAddr;
use std::str::FromStr;

use kubemq_connectors::{Failure, Values};
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

/// Parameters of libpq, and hints for other drivers, that change nothing here. The binding has its own timeouts.
const IGNORED: &[&str] = &[
    "client_encoding",
    "connect_timeout",
    "fallback_application_name",
    "gssdelegation",
    "gsslib",
    "keepalives",
    "keepalives_count",
    "keepalives_idle",
    "keepalives_interval",
    "krbsrvname",
    "load_balance_hosts",
    "pgbouncer",
    "sslcompression",
    "sslnegotiation",
    "sslsni",
    "tcp_user_timeout",
];

/// Parameters of libpq that cannot be ignored, each with the values that demand nothing.
const UNSUPPORTED: &[(&str, &[&str])] = &[
    ("channel_binding", &["disable", "prefer"]),
    ("gssencmode", &["disable", "prefer"]),
    ("passfile", &[]),
    ("replication", &["false", "off", "no", "0"]),
    ("require_auth", &[]),
    ("requirepeer", &[]),
    ("requiressl", &["0"]),
    ("service", &[]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("sslcertmode", &["allow"]),
    ("sslcrl", &[]),
    ("sslcrldir", &[]),
    ("sslpassword", &[]),
    ("target_session_attrs", &["any", "prefer-standby"]),
];

#[derive(Debug)]
pub(super) struct Options {
    /// The options for each server, in the order in which they are tried.
    pub(super) servers: Vec<PgConnectOptions>,
    /// The session's time zone, which the driver would override with UTC.
    pub(super) time_zone: Option<String>,
    /// Whether a read-only server is rejected.
    pub(super) must_be_writable: bool,
}

/// Reads a binding's `connection` and `ca_cert`.
pub(super) fn read(values: &Values) -> Result<Options, Failure> {
    let invalid =
        |reason: &dyn std::fmt::Display| Failure::permanent(format_args!("`connection` is invalid: {reason}"));
    let text = values.text("connection").trim();
    let parsed = if text.contains("://") {
        parse_url(text)
    } else {
        pairs(text).map(|pairs| (PgConnectOptions::new_without_pgpass(), pairs)).map_err(str::to_owned)
    };
    let (mut options, pairs) = parsed.map_err(|error| invalid(&error))?;
    let time_zone = time_zone(&pairs);
    let mut hosts = String::new();
    let mut ports = String::new();
    let mut mode = None;
    let mut ca_setting = None;
    let mut must_be_writable = false;
    for (name, value) in pairs {
        options = match name.as_str() {
            "host" => {
                hosts = value;
                options
            }
            "port" => {
                ports = value;
                options
            }
            "user" => options.username(&value),
            "password" => options.password(&value),
            "dbname" => options.database(&value),
            "application_name" => options.application_name(&value),
            "hostaddr" => {
                options.hostaddr(value.parse::<IpAddr>().map_err(|_| invalid(&"`hostaddr` is not an IP address"))?)
            }
            "options" => options.options(settings(&value).map_err(|error| invalid(&error))?),
            "target_session_attrs" if value == "read-write" || value == "primary" => {
                must_be_writable = true;
                options
            }
            "sslrootcert" if value.is_empty() => options,
            "sslrootcert" => {
                ca_setting = Some("sslrootcert");
                // The system's CA certificates are always trusted.
                if value == "system" { options } else { options.ssl_root_cert(value) }
            }
            "sslcert" => options.ssl_client_cert(value),
            "sslkey" => options.ssl_client_key(value),
            "sslmode" => {
                mode = Some(PgSslMode::from_str(&value).map_err(|error| invalid(&error))?);
                options
            }
            other if is_ignored(other, &value).map_err(|error| invalid(&error))? => options,
            // Anything else is a session setting, such as `search_path`.
            other => options.options([(other, value)]),
        };
    }
    if let Some(certificates) = values.optional("ca_cert") {
        options = options.ssl_root_cert_from_pem(certificates.as_bytes().to_vec());
        ca_setting = Some("ca_cert");
    }
    let driver = options.ssl_mode(ssl_mode(mode, ca_setting)?).disable_statement_logging();
    let servers = servers(&driver, &hosts, &ports).map_err(|error| invalid(&error))?;
    Ok(Options { servers, time_zone, must_be_writable })
}

/// Returns whether a parameter changes nothing here. Fails if it demands something that is not supported.
fn is_ignored(name: &str, value: &str) -> Result<bool, String> {
    if IGNORED.contains(&name) {
        return Ok(true);
    }

    match UNSUPPORTED.iter().find(|(known, _)| *known == name) {
        Some((_, harmless)) if value.is_empty() || harmless.contains(&value) => Ok(true),
        Some((_, [])) => Err(format!("`{name}` is not supported; remove it")),
        Some((_, harmless)) => {
            Err(format!("this value of `{name}` is not supported; use one of: {}", harmless.join(", ")))
        }
        None => Ok(false),
    }
}

/// Returns the mode for the connection. `ca_setting` is the setting that gives a CA, if any does.
fn ssl_mode(mode: Option<PgSslMode>, ca_setting: Option<&str>) -> Result<PgSslMode, Failure> {
    let Some(ca_setting) = ca_setting else { return Ok(mode.unwrap_or(PgSslMode::Prefer)) };

    match mode {
        Some(PgSslMode::VerifyCa) => Ok(PgSslMode::VerifyCa),
        // libpq checks only the CA for `require`. This driver also trusts the system's CAs, so it needs the name too.
        None | Some(PgSslMode::Require | PgSslMode::VerifyFull) => Ok(PgSslMode::VerifyFull),
        Some(PgSslMode::Disable | PgSslMode::Allow | PgSslMode::Prefer) => Err(Failure::permanent(format_args!(
            "`{ca_setting}` is set, but the `sslmode` in `connection` allows a connection without TLS; write \
             `sslmode=verify-full`, or remove `{ca_setting}`"
        ))),
    }
}

/// Parses a URL. The driver reads only one host, so a list becomes the parameters `host` and `port`.
fn parse_url(text: &str) -> Result<(PgConnectOptions, Vec<(String, String)>), String> {
    let (address, query) = text.split_once('?').unwrap_or((text, ""));
    let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (login, servers) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    let parse = |server: &str| {
        PgConnectOptions::from_str(&format!("{scheme}://{login}{server}{path}")).map_err(|error| error.to_string())
    };
    let mut servers: Vec<PgConnectOptions> = servers.split(',').map(parse).collect::<Result<_, _>>()?;
    let mut pairs = Vec::new();
    if servers.len() > 1 {
        let hosts: Vec<&str> = servers.iter().map(PgConnectOptions::get_host).collect();
        let ports: Vec<String> = servers.iter().map(|server| server.get_port().to_string()).collect();
        pairs.extend([("host".to_owned(), hosts.join(",")), ("port".to_owned(), ports.join(","))]);
    }
    pairs.extend(form_urlencoded::parse(query.as_bytes()).into_owned());
    Ok((servers.swap_remove(0), pairs))
}

/// Returns the options for each of several hosts, which have either one port each or the same.
fn servers(common: &PgConnectOptions, hosts: &str, ports: &str) -> Result<Vec<PgConnectOptions>, &'static str> {
    if ports.contains(',') && ports.split(',').count() != hosts.split(',').count() {
        return Err("`host` and `port` have different numbers of entries");
    }
    let server = |(host, port): (&str, &str)| {
        let options = match host {
            "" => common.clone(),
            _ if host.starts_with('/') => common.clone().socket(host),
            _ => common.clone().host(host),
        };
        if port.is_empty() {
            return Ok(options);
        }
        Ok(options.port(port.parse().map_err(|_| "`port` is not a valid port number")?))
    };
    hosts.split(',').zip(ports.split(',').cycle()).map(server).collect()
}

/// Finds the time zone, as a parameter or inside `options`.
fn time_zone(pairs: &[(String, String)]) -> Option<String> {
    let nested = pairs.iter().filter(|(name, _)| name == "options").flat_map(|(_, text)| settings(text)).flatten();
    let mut all = nested.chain(pairs.iter().cloned());
    all.rfind(|(name, _)| name.eq_ignore_ascii_case("timezone")).map(|(_, zone)| zone)
}

/// Parses the parameter `options`: `-c name=value --name=value`, in which a backslash escapes a space.
fn settings(text: &str) -> Result<Vec<(String, String)>, &'static str> {
    let text = text.replace("\\\\", "\u{1}").replace("\\ ", "\0");
    let words = text.split_whitespace().filter(|word| *word != "-c");
    let setting = |word: &str| {
        let word = word.strip_prefix("--").or_else(|| word.strip_prefix("-c")).unwrap_or(word);
        let (name, value) = word.split_once('=').ok_or("`options` is not of the form `-c name=value`")?;
        Ok((name.to_owned(), value.replace('\0', " ").replace('\u{1}', "\\")))
    };
    words.map(setting).collect()
}

/// Parses `name=value name='other value'`.
fn pairs(text: &str) -> Result<Vec<(String, String)>, &'static str> {
    let mut pairs = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (name, after) =
            rest.split_once('=').ok_or("it is neither a URL nor a list of pairs such as `host=localhost`")?;
        let after = after.trim_start();
        let quoted = after.starts_with('\'');
        let mut value = String::new();
        let mut end = after.len();
        let mut characters = after.char_indices().skip(usize::from(quoted));
        while let Some((at, character)) = characters.next() {
            match character {
                '\\' => value.extend(characters.next().map(|(_, escaped)| escaped)),
                '\'' if quoted => {
                    end = at + 1;
                    break;
                }
                blank if !quoted && blank.is_whitespace() => {
                    end = at;
                    break;
                }
                other => value.push(other),
            }
        }
        pairs.push((name.trim().to_owned(), value));
        rest = after[end..].trim_start();
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::Field;

    use super::*;

    fn read(connection: &str, ca: &str) -> Result<PgConnectOptions, String> {
        const FIELDS: &[Field] = &[Field::text("connection", ""), Field::text("ca_cert", "")];
        let values = Values::check(&[FIELDS], [("connection", connection), ("ca_cert", ca)]).unwrap();
        super::read(&values).map(|mut options| options.servers.remove(0)).map_err(|failure| failure.to_string())
    }

    #[test]
    fn url_and_pairs_are_equivalent() {
        for text in [
            "postgres://u:p%27w@h:5433/d?sslmode=disable&search_path=a&connect_timeout=3",
            "host=h port=5433  user = u password='p\\'w' dbname=d sslmode=disable search_path=a",
        ] {
            let options = read(text, "").unwrap();
            assert_eq!((options.get_host(), options.get_port(), options.get_username()), ("h", 5433, "u"));
            assert_eq!((options.get_database(), options.get_options()), (Some("d"), Some("-c search_path=a")));
            assert!(matches!(options.get_ssl_mode(), PgSslMode::Disable));
            assert_eq!(options.to_url_lossy().password(), Some("p%27w"));
        }
    }

    #[test]
    fn client_parameters_never_reach_the_server() {
        let harmless = "channel_binding=prefer&target_session_attrs=read-write&keepalives_idle=30&gssencmode=disable";
        assert_eq!(read(&format!("postgres://h?{harmless}"), "").unwrap().get_options(), None);
        let options = read("postgres://h?options=-c%20search_path%3Da%20--b%3Dx%5C%20y", "").unwrap();
        assert_eq!(options.get_options(), Some("-c search_path=a -c b=x\\ y"));
        for demanding in ["channel_binding=require", "sslcrl=a", "target_session_attrs=standby"] {
            let error = read(&format!("postgres://h?{demanding}"), "").unwrap_err();
            assert!(error.contains("is not supported"), "{error}");
        }
    }

    #[test]
    fn several_hosts_and_the_time_zone_are_read() {
        for text in [
            "postgres://u:p,w@a:1,b:2/d?options=-c%20TimeZone%3DAsia/Tokyo",
            "host=a,b port=1,2 user=u dbname=d timezone=Asia/Tokyo",
        ] {
            const FIELDS: &[Field] = &[Field::text("connection", ""), Field::text("ca_cert", "")];
            let options = super::read(&Values::check(&[FIELDS], [("connection", text)]).unwrap()).unwrap();
            let addresses: Vec<_> = options.servers.iter().map(|it| (it.get_host(), it.get_port())).collect();
            assert_eq!(addresses, [("a", 1), ("b", 2)]);
            assert_eq!(options.servers[1].get_database(), Some("d"));
            assert_eq!(options.time_zone.as_deref(), Some("Asia/Tokyo"));
        }
        assert!(read("host=a,b,c port=1,2", "").is_err());
    }

    #[test]
    fn ca_always_means_verification() {
        for (query, ca) in
            [("", "pem"), ("sslmode=require", "pem"), ("sslmode=require&sslrootcert=a", ""), ("sslrootcert=a", "")]
        {
            let options = read(&format!("postgres://h?{query}"), ca).unwrap();
            assert!(matches!(options.get_ssl_mode(), PgSslMode::VerifyFull), "{query}");
        }
        assert!(matches!(read("postgres://h?sslmode=verify-ca", "pem").unwrap().get_ssl_mode(), PgSslMode::VerifyCa));
        assert!(matches!(read("postgres://h?sslmode=require", "").unwrap().get_ssl_mode(), PgSslMode::Require));
    }

    #[test]
    fn parse_errors_do_not_reveal_the_password() {
        for text in
            ["postgres://u:secret@h:port/", "secret", "host=h password=secret port=x", "postgres://h?sslmode=secret1"]
        {
            let error = read(text, "").unwrap_err();
            assert!(error.starts_with("`connection` is invalid"), "{error}");
            assert!(!error.contains("secret") || text.contains("secret1"), "{error}");
        }
    }
}
