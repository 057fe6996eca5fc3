//! Parses the connection strings of KubeMQ's driver for SQL Server: a URL, or the ADO or ODBC format. The library's own
//! parser lacks two of these, and rejects a password that is not ASCII.

use std::collections::BTreeMap;

use kubemq_connectors::{Failure, Values};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use tiberius::{AuthMethod, Config, EncryptionLevel};

use crate::cloud::entra::Tokens;

/// The domain of Azure SQL, and the audience of its tokens.
const AZURE: &str = "database.windows.net";

pub(super) struct Login {
    pub(super) config: Config,
    pub(super) host: String,
    pub(super) port: u16,
    /// Whether the name in the server's certificate is configured, so that a redirect does not change it.
    pub(super) has_certificate_name: bool,
    pub(super) tokens: Option<Tokens>,
}

/// Options by their name in lower case, without spaces.
type Options = BTreeMap<String, String>;

/// Reads a binding's `connection` and `ca_cert`.
pub(super) fn read(values: &Values) -> Result<Login, Failure> {
    let text = values.text("connection").trim();
    let options = if text.starts_with("sqlserver://") { parse_url(text) } else { parse_pairs(text) };
    let login = options.and_then(|options| login(&options, values.optional("ca_cert")));
    login.map_err(|reason| Failure::permanent(format_args!("`connection` is invalid: {reason}")))
}

fn key(name: &str) -> String {
    name.to_ascii_lowercase().split_whitespace().collect()
}

fn parse_url(text: &str) -> Result<Options, &'static str> {
    let url = Url::parse(text).map_err(|_| "it is not a URL; percent-encode special characters in the password")?;
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let mut options: Options = url.query_pairs().map(|(name, value)| (key(&name), value.into_owned())).collect();
    let server =
        format!("{}{}", url.host_str().unwrap_or_default(), url.path().trim_end_matches('/').replace('/', "\\"));
    let parts = [
        ("server", server),
        ("port", url.port().map(|port| port.to_string()).unwrap_or_default()),
        ("userid", decode(url.username())),
        ("password", decode(url.password().unwrap_or_default())),
    ];
    options
        .extend(parts.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name.to_owned(), value)));
    Ok(options)
}

/// Parses `name=value;…`. A value may be in quotes, or in the ODBC format in braces, whose closing one is escaped by
/// doubling it.
fn parse_pairs(text: &str) -> Result<Options, &'static str> {
    let mut options = Options::new();
    let odbc = text.strip_prefix("odbc:");
    let mut rest = odbc.unwrap_or(text);
    loop {
        rest = rest.trim_start_matches([';', ' ', '\n']);
        if rest.is_empty() {
            return Ok(options);
        }
        let pair = rest.split_once('=').filter(|(name, _)| !name.contains(';'));
        let (name, after) = pair.ok_or("it is neither a sqlserver:// URL nor of the form name=value;name=value")?;
        let after = after.trim_start();
        let mut value = String::new();
        let quote = match (after.chars().next(), odbc) {
            (Some('{'), Some(_)) => '}',
            (Some(quote @ ('"' | '\'')), None) => quote,
            _ => {
                let plain;
                (plain, rest) = after.split_once(';').unwrap_or((after, ""));
                options.insert(key(name), plain.trim_end().to_owned());
                continue;
            }
        };
        rest = &after[1..];
        loop {
            let piece;
            (piece, rest) = rest.split_once(quote).ok_or("a quoted value is not closed")?;
            value.push_str(piece);
            let Some(escaped) = rest.strip_prefix(quote) else { break };
            value.push(quote);
            rest = escaped;
        }
        options.insert(key(name), value);
    }
}

/// Returns the first option with one of these names, unless it is empty.
fn option<'a>(options: &'a Options, names: &[&str]) -> Option<&'a str> {
    names.iter().find_map(|name| options.get(*name)).map(String::as_str).filter(|it| !it.is_empty())
}

fn word(options: &Options, names: &[&str]) -> Option<String> {
    option(options, names).map(key)
}

fn is_on(options: &Options, names: &[&str]) -> Option<bool> {
    word(options, names).map(|value| matches!(&*value, "1" | "sspi" | "true" | "yes"))
}

fn login(options: &Options, ca_cert: Option<&str>) -> Result<Login, &'static str> {
    let (host, port) = host_and_port(options)?;
    if is_on(options, &["integratedsecurity", "trusted_connection"]) == Some(true) {
        return Err("Windows authentication is not supported; use a SQL login");
    }
    if option(options, &["certificate"]).is_some() {
        return Err("put the certificate in `ca_cert` instead of naming its file");
    }

    let mut config = Config::new();
    config.host(host);
    config.port(port);
    config.application_name(option(options, &["appname", "applicationname"]).unwrap_or("kubemq"));
    config.readonly(word(options, &["applicationintent"]).as_deref() == Some("readonly"));
    config.lossy_utf16_decoding(true);
    // The pool and the connection have their own timeouts, and only they cancel a statement.
    config.handshake_timeout(None);
    config.command_timeout(None);
    option(options, &["database", "initialcatalog"]).into_iter().for_each(|database| config.database(database));
    let certificate_name = option(options, &["hostnameincertificate"]);
    certificate_name.into_iter().for_each(|name| config.hostname_in_certificate(name));

    let is_azure = host.to_ascii_lowercase().ends_with(&format!(".{AZURE}"));
    let is_verified = set_encryption(&mut config, options, ca_cert)?;
    let tokens = set_authentication(&mut config, options, is_azure && is_verified)?;
    Ok(Login { config, host: host.to_owned(), port, has_certificate_name: certificate_name.is_some(), tokens })
}

fn host_and_port(options: &Options) -> Result<(&str, u16), &'static str> {
    let server = option(options, &["server", "datasource", "address", "addr"]).ok_or("it names no server")?;
    let server = server.strip_prefix("tcp:").unwrap_or(server);
    let (server, port) =
        server.split_once(',').map_or((server, option(options, &["port"])), |(server, port)| (server, Some(port)));
    let (host, port) = match (server.split_once('\\'), port) {
        (Some(_), None) => return Err("a named instance needs its port, because SQL Server Browser is not asked"),
        (named, port) => (named.map_or(server, |(host, _)| host), port.unwrap_or("1433")),
    };
    let host = if matches!(host, "." | "(local)") { "localhost" } else { host.trim_matches(['[', ']', ' ']) };
    let port = port.trim().parse().map_err(|_| "the port is not a valid port number")?;
    Ok((host, port))
}

/// Returns whether the connection is encrypted and the server is verified.
fn set_encryption(config: &mut Config, options: &Options, ca_cert: Option<&str>) -> Result<bool, &'static str> {
    let level = match word(options, &["encrypt"]).as_deref() {
        None | Some("1" | "mandatory" | "true" | "yes") => EncryptionLevel::Required,
        Some("strict") => EncryptionLevel::Strict,
        Some("0" | "false" | "no" | "optional") => EncryptionLevel::Off,
        Some("disable") => EncryptionLevel::NotSupported,
        Some(_) => return Err("`encrypt` is not one of: true, strict, false, disable"),
    };
    config.encryption(level);

    let verifies = is_on(options, &["trustservercertificate"]) != Some(true);
    match ca_cert {
        Some(_) if !verifies => return Err("`TrustServerCertificate` contradicts `ca_cert`; remove one of them"),
        Some(_) if matches!(level, EncryptionLevel::Off | EncryptionLevel::NotSupported) => {
            return Err("`ca_cert` is set, but `encrypt` turns TLS off; write `encrypt=true`, or remove `ca_cert`");
        }
        Some(pem) if openssl::x509::X509::from_pem(pem.as_bytes()).is_err() => {
            return Err("`ca_cert` does not contain a PEM certificate");
        }
        Some(pem) => config.trust_cert_ca_bundle(pem),
        None if verifies => {}
        None => config.trust_cert(),
    }
    Ok(verifies && level != EncryptionLevel::NotSupported)
}

/// Returns the source of tokens, if the login needs one.
fn set_authentication(
    config: &mut Config,
    options: &Options,
    is_verified_azure: bool,
) -> Result<Option<Tokens>, &'static str> {
    let user = option(options, &["userid", "uid", "user"]);
    Ok(match word(options, &["fedauth", "authentication"]).as_deref() {
        None | Some("sqlpassword") => {
            let user = user.ok_or("it names no user")?;
            config.authentication(AuthMethod::sql_server(
                user,
                option(options, &["password", "pwd"]).unwrap_or_default(),
            ));
            None
        }
        Some(
            "activedirectorydefault"
            | "activedirectorymanagedidentity"
            | "activedirectorymsi"
            | "activedirectoryworkloadidentity",
        ) => {
            // Whatever receives the token can use it.
            if !is_verified_azure {
                return Err("`fedauth` needs a server in database.windows.net, with TLS and a verified certificate");
            }
            if user.is_some() {
                return Err("`fedauth` takes no user; choose the identity with the variable AZURE_CLIENT_ID");
            }
            Some(Tokens::new(AZURE).map_err(|_| "cannot create the client for Azure's tokens")?)
        }
        Some(_) => return Err("the only supported `fedauth` is ActiveDirectoryDefault"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::Field;

    fn read(connection: &str) -> Result<Login, String> {
        const FIELDS: &[Field] = &[Field::text("connection", ""), Field::text("ca_cert", "")];
        super::read(&Values::check(&[FIELDS], [("connection", connection)]).unwrap())
            .map_err(|failure| failure.to_string())
    }

    #[test]
    fn all_formats_are_parsed() {
        let url = "sqlserver://u:%C3%A4%3B%7D%22@h:1434/instance?database=d";
        let ado = "Server=tcp:h,1434; User ID=u;Password=\"ä;}\"\"\";";
        let odbc = "odbc:server=h\\a;port=1434;uid=u;password={ä;}}\"}";
        for (text, options) in [(url, parse_url(url)), (ado, parse_pairs(ado)), (odbc, parse_pairs(odbc))] {
            assert_eq!(options.unwrap()["password"], "ä;}\"", "{text}");
            assert_eq!(read(text).unwrap().config.get_addr(), "h:1434", "{text}");
        }
    }

    #[test]
    fn token_goes_only_to_a_verified_server_in_azure() {
        let azure = "server=shop.database.windows.net;Authentication=Active Directory Default";
        assert!(read(azure).unwrap().tokens.is_some());
        for change in ["server=localhost", "encrypt=disable;trustservercertificate=no", "trustservercertificate=true"] {
            assert!(read(&format!("{azure};{change}")).is_err(), "{change}");
        }
    }

    #[test]
    fn parse_errors_do_not_reveal_the_password() {
        for text in [
            "u:secret@h",
            "sqlserver://u:secret@h:x",
            "server=h;uid=u;pwd='secret",
            "server=h;uid=u;pwd=a;secret;port=1",
            "server=h\\a;uid=u;pwd=secret",
        ] {
            let error = read(text).err().unwrap();
            assert!(error.starts_with("`connection` is invalid") && !error.contains("secret"), "{error}");
        }
    }
}
