//! Security configuration. An incomplete setup is rejected.

#[cfg(test)]
mod combinations;
mod tokens;
mod users;

use std::path::PathBuf;
use std::time::Duration;

use kubemq_access::{LocalOnlyPorts, LoginOptions};
use kubemq_listener::browser;
use kubemq_listener::tls::NameField;
use kubemq_policy::access::Matching;
use kubemq_security::{Certificates, Options, PolicyOptions, Source};

use super::checked::{Checked, or_report};
use super::key::Key;
use super::keys;
use super::load::{Origin, Problem};

const ENCODING_ADVICE: &str = "in a user name or password, write `/` as %2F, `?` as %3F and `#` as %23";

/// The switches of protections, and what follows if one is off.
static SWITCHES: [(&Key, &str); 2] =
    [(&keys::TOKENS, "no token is required"), (&keys::POLICY, "the policy is not applied")];

/// The keys that give users, a token key or a policy.
static SOURCES: [&Key; 10] = [
    &keys::USERS,
    &keys::TOKEN_KEY,
    &keys::TOKEN_KEY_FILE,
    &keys::TOKEN_KEY_URL,
    &keys::PROVIDER,
    &keys::LOCAL_KEY,
    &keys::LOCAL_KEY_FILE,
    &keys::POLICY_DATA,
    &keys::POLICY_FILE,
    &keys::POLICY_URL,
];

/// Returns the security settings. Errors are appended to the list of problems.
pub(super) fn options(checked: &Checked, problems: &mut Vec<Problem>) -> Options {
    let certificates = or_report(certificates(checked), problems);
    let tokens = or_report(tokens::options(checked), problems);
    let users = or_report(users::options(checked), problems);
    let policy = or_report(policy(checked), problems);
    let login = or_report(login(checked), problems);

    let key_url = if checked.text(&keys::TOKEN_KEY_URL).is_empty() { &keys::PROVIDER } else { &keys::TOKEN_KEY_URL };
    let sources =
        [(key_url, tokens.as_ref().map(|it| &it.key)), (&keys::POLICY_URL, policy.as_ref().map(|it| &it.source))];
    for (key, source) in sources {
        if let Some(url) = source.and_then(Source::url)
            && let Err(error) = reqwest::Url::parse(url)
        {
            problems.push(Problem::of_key(key, format!("is not a valid URL ({error}); {ENCODING_ADVICE}")));
        }
    }

    let mut options = Options {
        certificates,
        client_id_from_certificate: checked.is_on(&keys::CERTIFICATES_NAME_CLIENTS),
        tokens,
        local_tokens: tokens::local(checked),
        users,
        policy,
        metrics_are_public: checked.is_on(&keys::METRICS_OPEN),
        login,
        login_ca: path(checked, &keys::OIDC_CA_FILE),
        is_api_open: checked.is_on(&keys::API_OPEN),
        admins: checked.list(&keys::API_ADMINS),
        hosts: checked.list(&keys::API_HOSTS),
        local_only: LocalOnlyPorts::default(),
        certificate_name: match checked.text(&keys::CERTIFICATE_NAME).as_str() {
            "uri" => NameField::Uri,
            "dns" => NameField::Dns,
            "email" => NameField::Email,
            _ => NameField::CommonName,
        },
    };
    if !options.authenticates() {
        let is_unset = |key: &Key| checked.origin(key) == Some(&Origin::Default);
        options.local_only =
            LocalOnlyPorts { clients: is_unset(&keys::GRPC_BIND), management: is_unset(&keys::API_BIND) };
    }

    let uses_provider = options.tokens.is_some() && tokens::is_oidc(checked);
    let is_deliberate = checked.origin(&keys::REQUIRE_CLIENT_ID) != Some(&Origin::Default);
    if uses_provider && needs_named_tokens(checked) && !is_deliberate {
        let text = "is required with OpenID Connect and a policy, because a token must name its client: set it to the \
             claim with that name, such as sub. To let any token act as any client instead, set \
             `authentication.requireClientId: false`";
        problems.push(Problem::of_key(&keys::IDENTITY_CLAIM, text));
    }
    options
}

/// Returns whether there is a policy, and only the claim `ClientID` can bind a token to a client in it.
pub(super) fn needs_named_tokens(checked: &Checked) -> bool {
    let has_tokens = matches!(tokens::options(checked), Ok(Some(_)));
    let has_client_ca = source(checked, &keys::CLIENT_CA, &keys::CLIENT_CA_FILE, None).is_some();
    let is_named_by_certificate = has_client_ca && checked.is_on(&keys::CERTIFICATES_NAME_CLIENTS);

    checked.is_on(&keys::POLICY)
        && has_tokens
        && checked.text(&keys::IDENTITY_CLAIM).is_empty()
        && !is_named_by_certificate
}

/// Returns warnings about protections that are configured but turned off, a weak token secret, and values that are
/// probably not read as they were meant.
pub(super) fn warnings(checked: &Checked, options: &Options) -> Vec<String> {
    let mut warnings: Vec<String> =
        SWITCHES.iter().flat_map(|(switch, effect)| turned_off(checked, switch, effect)).collect();
    warnings.extend(tokens::warnings(checked, options));
    warnings.extend(users::warnings(options));
    for key in [&keys::TOKEN_KEY_URL, &keys::POLICY_URL] {
        let url = reqwest::Url::parse(&checked.text(key));
        let has_cut_login = |url: reqwest::Url| {
            url.fragment().is_some_and(|fragment| fragment.contains('@'))
                || url.port().is_some() && [url.path(), url.query().unwrap_or_default()].concat().contains('@')
        };
        if url.is_ok_and(has_cut_login) {
            warnings.push(format!("`{}` has an `@` after its host; {ENCODING_ADVICE}", key.name));
        }
    }
    let origins = checked.list(&keys::CORS_ORIGINS);
    warnings.extend(origins.iter().filter_map(|origin| browser::origin_warning(keys::CORS_ORIGINS.name, origin)));
    warnings.extend(options.hosts.iter().filter_map(|host| browser::host_warning(keys::API_HOSTS.name, host)));
    warnings
}

/// Returns an error for each protection that is configured, but was neither turned on nor explicitly off.
pub(super) fn never_enabled(checked: &Checked) -> Vec<Problem> {
    let mut problems = Vec::new();

    for (switch, effect) in SWITCHES.iter().filter(|(switch, _)| checked.origin(switch) == Some(&Origin::Default)) {
        if let Some(key) = keys::all().find(|key| is_set_beside(checked, key, switch)) {
            let text = format!("is set, but {effect}: set `{}` to true, or to false if that is intended", switch.name);
            problems.push(Problem::of_key(key, text));
        }
    }

    let has_client_ca = [&keys::CLIENT_CA, &keys::CLIENT_CA_FILE].iter().any(|key| checked.is_changed(key));
    if checked.is_changed(&keys::CERTIFICATE_NAME) && !has_client_ca {
        let text = "is set, but no client certificate is required: set `security.ca.filename`, or remove this key";
        problems.push(Problem::of_key(&keys::CERTIFICATE_NAME, text));
    }
    problems
}

/// Returns a warning for each token key or policy whose switch is off.
fn turned_off(checked: &Checked, switch: &Key, effect: &str) -> Vec<String> {
    if checked.is_on(switch) {
        return Vec::new();
    }

    let given = SOURCES.iter().filter(|key| is_set_beside(checked, key, switch));
    given.map(|key| format!("`{}` is set, but {effect}: set `{}: true`", key.name, switch.name)).collect()
}

/// Returns whether a key is set, and is in the section of the switch.
fn is_set_beside(checked: &Checked, key: &Key, switch: &Key) -> bool {
    // Some defaults follow other settings, so a changed value may not be the operator's.
    let is_set = checked.is_changed(key) && checked.origin(key) != Some(&Origin::Default);

    is_set && key.name.starts_with(switch.name.trim_end_matches("enable"))
}

/// Returns whether one of the keys has an invalid value. That is already an error, so it is not also called missing.
fn is_any_invalid(checked: &Checked, keys: &[&Key]) -> bool {
    keys.iter().any(|key| checked.origin(key).is_none())
}

type CheckResult<T> = Result<Option<T>, (&'static Key, String)>;

/// Returns the first source that is set: inline text, then file, then URL.
pub(super) fn source(checked: &Checked, text: &Key, file: &Key, url: Option<&Key>) -> Option<Source> {
    checked
        .optional(text)
        .map(Source::Text)
        .or_else(|| path(checked, file).map(Source::File))
        .or_else(|| checked.optional(url?).map(Source::Url))
}

fn path(checked: &Checked, key: &Key) -> Option<PathBuf> {
    checked.optional(key).map(PathBuf::from)
}

fn certificates(checked: &Checked) -> CheckResult<Certificates> {
    if is_any_invalid(checked, &[&keys::CERTIFICATE, &keys::KEY]) {
        return Ok(None);
    }
    let certificate = source(checked, &keys::CERTIFICATE, &keys::CERTIFICATE_FILE, None);
    let key = source(checked, &keys::KEY, &keys::KEY_FILE, None);
    let client_ca = source(checked, &keys::CLIENT_CA, &keys::CLIENT_CA_FILE, None);
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(Certificates { certificate, key, client_ca })),
        (Some(_), None) => Err((&keys::KEY_FILE, "a certificate is configured without its private key".to_owned())),
        (None, Some(_)) => {
            Err((&keys::CERTIFICATE_FILE, "a private key is configured without its certificate".to_owned()))
        }
        (None, None) if client_ca.is_some() => {
            let text = "client certificates require a server certificate and its key";
            Err((&keys::CERTIFICATE_FILE, text.to_owned()))
        }
        (None, None) => Ok(None),
    }
}

fn login(checked: &Checked) -> CheckResult<LoginOptions> {
    let issuer = checked.text(&keys::OIDC_ISSUER);
    let client_id = checked.text(&keys::OIDC_CLIENT_ID);
    match (issuer.is_empty(), client_id.is_empty()) {
        (true, true) => return Ok(None),
        (true, false) => return Err((&keys::OIDC_ISSUER, "is required with `api.oidc.clientId`".to_owned())),
        (false, true) => return Err((&keys::OIDC_CLIENT_ID, "is required with `api.oidc.issuer`".to_owned())),
        (false, false) => {}
    }
    let mut origins = Vec::new();
    for key in [&keys::OIDC_ISSUER, &keys::OIDC_TOKEN_ORIGIN].into_iter().filter(|key| !checked.text(key).is_empty()) {
        let url = reqwest::Url::parse(&checked.text(key)).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
        let url = url.ok_or_else(|| (key, "must be a URL that starts with https://".to_owned()))?;
        origins.push(url.origin().ascii_serialization());
    }
    let name_claim = checked.text(&keys::OIDC_NAME_CLAIM);
    let groups_claim = checked.text(&keys::OIDC_GROUPS_CLAIM);
    Ok(Some(LoginOptions {
        issuer,
        client_id,
        name_claim,
        groups_claim,
        scopes: checked.list(&keys::OIDC_SCOPES),
        origins,
    }))
}

fn policy(checked: &Checked) -> CheckResult<PolicyOptions> {
    if !checked.is_on(&keys::POLICY) || is_any_invalid(checked, &[&keys::POLICY_DATA, &keys::POLICY_URL]) {
        return Ok(None);
    }
    let Some(source) = source(checked, &keys::POLICY_DATA, &keys::POLICY_FILE, Some(&keys::POLICY_URL)) else {
        let text = "Error 413: invalid or no authorization provider found: there is no policy \
             (authorization.policyData, .filePath or .url)";
        return Err((&keys::POLICY, text.to_owned()));
    };
    let matching = if checked.is_on(&keys::POLICY_MATCHING) { Matching::Substring } else { Matching::Whole };
    let reload_interval =
        Some(checked.number(&keys::POLICY_RELOAD)).filter(|seconds| *seconds > 0).map(Duration::from_secs);
    Ok(Some(PolicyOptions { source, matching, reload_interval }))
}

#[cfg(test)]
mod tests {
    use kubemq_access::LocalOnlyPorts;
    use kubemq_security::{Options, Source};

    use crate::config::{Config, Sources};

    pub(super) fn with(given: &str) -> Result<Options, String> {
        load(given).map(|config| config.security)
    }

    fn load(given: &str) -> Result<Config, String> {
        let mut sources = Sources::default();
        for pair in given.split_whitespace() {
            let (name, text) = pair.split_once('=').unwrap();
            sources.environment.insert(name.to_owned(), text.to_owned());
        }
        Config::load(&sources).map_err(|invalid| invalid.to_string())
    }

    #[test]
    fn incomplete_security_settings_are_rejected() {
        let rows = [
            ("SECURITY_CERT_FILENAME=a.pem", "a certificate is configured without its private key"),
            ("SECURITY_KEY_DATA=hush", "a private key is configured without its certificate"),
            ("SECURITY_CA_FILENAME=a.pem", "client certificates require a server certificate"),
            ("AUTHENTICATION_ENABLE=true", "missing jwt configuration parameters"),
            ("AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_KEY=hush", "missing jwt signature type"),
            (
                "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=HS256",
                "bad jwt configuration: no verification key provided",
            ),
            (
                "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_KEY=hush AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=X",
                "invalid jwt signature method",
            ),
            (
                "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_JWKS_URL=http://a \
                 AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=HS256",
                "signs with a secret",
            ),
            (
                "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_JWKS_URL=https://a",
                "`authentication.jwtConfig.audience`: is required",
            ),
            ("AUTHENTICATION_USERS=1", "set `authentication.enable` to true"),
            ("AUTHENTICATION_JWT_CONFIG_KEY=hush", "`authentication.jwtConfig.key`: is set, but no token is required"),
            ("AUTHORIZATION_FILE_PATH=p.json", "`authorization.filePath`: is set, but the policy is not applied"),
            ("SECURITY_CERTIFICATE_NAME=uri", "no client certificate is required"),
            ("AUTHENTICATION_ADMIN_PASSWORD=hush-hush-hush", "requires `authentication.users: true`"),
            ("AUTHENTICATION_ENABLE=1 AUTHENTICATION_USERS=1 AUTHENTICATION_ADMIN_PASSWORD=hush", "12 to 256"),
            (
                "AUTHENTICATION_ENABLE=1 AUTHENTICATION_USERS=1 AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=HS256",
                "no verification key",
            ),
            ("AUTHENTICATION_ENABLE=perhaps", "is neither true nor false"),
            ("AUTHORIZATION_ENABLE=true", "Error 413: invalid or no authorization provider found"),
            ("AUTHORIZATION_ENABLE=1 AUTHORIZATION_URL=http://me:hush#x@a/p", "is not a valid URL"),
            ("AUTHORIZATION_URL=policies.example", "is not a URL that starts with http"),
        ];
        for (given, expected) in rows {
            let message = with(given).unwrap_err();
            assert!(message.contains(expected) && !message.contains("hush"), "{given}: {message}");
        }
    }

    const HS256: &str = "AUTHENTICATION_ENABLE=1 AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=HS256";

    #[test]
    fn secrets_may_refer_to_variables_and_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "hush\n").unwrap();
        let key = |text: &str| with(&format!("{HS256} S=hush EMPTY= AUTHENTICATION_JWT_CONFIG_KEY={text}"));
        for text in ["${S}", "env:S", &format!("file:{}", file.path().display()), "literal:hush"] {
            assert_eq!(key(text).unwrap().tokens.unwrap().key, Source::Text("hush".to_owned()), "{text}");
        }
        for (text, expected) in [("${UNSET}", "UNSET, which is not set"), ("${EMPTY}", "that is empty")] {
            assert!(key(text).is_err_and(|message| message.contains(expected)), "{text}");
            assert!(!key(text).unwrap_err().contains("no verification key"), "{text}");
        }
    }

    #[test]
    fn half_a_protection_and_a_short_secret_are_warned_about_by_name() {
        let short = format!("{HS256} AUTHENTICATION_JWT_CONFIG_KEY=hush");
        let rows = [
            ("AUTHORIZATION_ENABLE=0 AUTHORIZATION_FILE_PATH=p", "`authorization.filePath` is set, but the policy"),
            ("AUTHENTICATION_ENABLE=0 AUTHENTICATION_USERS=1", "`authentication.users` is set, but no token"),
            ("AUTHENTICATION_ENABLE=1 AUTHENTICATION_USERS=1", "no admin can log in"),
            ("API_HOSTS=*.example", "the entry `*.example` in `api.hosts` never matches"),
            ("AUTHORIZATION_ENABLE=1 AUTHORIZATION_URL=http://me:1#x@a", "`authorization.url` has an `@` after"),
            (&short, "`authentication.jwtConfig.key` is shorter than 32 bytes"),
            ("KUBEMQ_DATA=${HOME}/data", "`store.storePath` (environment KUBEMQ_DATA) is used as written"),
        ];
        for (given, expected) in rows {
            let warnings = load(given).unwrap().warnings;
            assert!(matches!(&warnings[..], [only] if only.starts_with(expected)), "{given}: {warnings:?}");
        }
        assert_eq!(load(&format!("{short}{}", "x".repeat(28))).unwrap().warnings, [""; 0]);
    }

    #[test]
    fn under_a_policy_a_token_must_name_its_client_unless_a_certificate_does() {
        let policy = "AUTHORIZATION_ENABLE=1 AUTHORIZATION_FILE_PATH=p";
        let certificates = "SECURITY_CERT_FILENAME=c SECURITY_KEY_FILENAME=k SECURITY_CA_FILENAME=a";
        let rows = [
            (String::new(), false),
            (policy.to_owned(), true),
            (format!("{policy} AUTHENTICATION_REQUIRE_CLIENT_ID=false"), false),
            (format!("{policy} {certificates}"), false),
            (format!("{policy} {certificates} SECURITY_CERTIFICATES_NAME_CLIENTS=false"), true),
        ];

        for (given, is_required) in rows {
            let options = with(&format!("{HS256} AUTHENTICATION_JWT_CONFIG_KEY=hush {given}")).unwrap();
            assert_eq!(options.tokens.unwrap().rules.require_client_id, is_required, "{given}");
        }
    }

    #[test]
    fn a_policy_is_refetched_unless_that_is_turned_off() {
        for (given, seconds) in [("", Some(60)), ("AUTHORIZATION_AUTO_RELOAD=0", None)] {
            let options = with(&format!("AUTHORIZATION_ENABLE=1 AUTHORIZATION_URL=http://p {given}")).unwrap();
            assert_eq!(options.policy.unwrap().reload_interval.map(|interval| interval.as_secs()), seconds);
        }
    }

    #[test]
    fn provider_needs_an_issuer_and_an_audience() {
        let provider =
            |text| with(&format!("AUTHENTICATION_ENABLE=1 AUTHENTICATION_TYPE=oidc AUTHENTICATION_CONFIG={text}"));
        let rows = [
            ("", "must have the form"),
            (r#"{"clientID":"a"}"#, "issuer is required"),
            (r#"{"issuer":"https://a"}"#, "client_id is required"),
            (r#"{"issuer":"https://a","clientID":"b","insecureSkipSignatureCheck":true}"#, "always checked"),
        ];
        for (text, expected) in rows {
            assert!(provider(text).is_err_and(|message| message.contains(expected)), "{text}");
        }
        let tokens = provider(r#"{"issuer":"https://a/","clientID":"b"}"#).unwrap().tokens.unwrap();
        assert_eq!(tokens.key.url(), Some("https://a/.well-known/openid-configuration"));
    }

    const PROVIDER: &str = r#"AUTHENTICATION_ENABLE=1 AUTHENTICATION_CONFIG={"issuer":"https://a","clientID":"b"}"#;

    #[test]
    fn settings_that_would_weaken_a_provider_are_rejected() {
        let rows = [
            ("AUTHORIZATION_ENABLE=1 AUTHORIZATION_FILE_PATH=p", "`authentication.identityClaim`: is required"),
            ("AUTHENTICATION_JWT_CONFIG_FILE_PATH=k AUTHENTICATION_JWT_CONFIG_AUDIENCE=c", "skipClientIDCheck"),
            ("AUTHENTICATION_JWT_CONFIG_FILE_PATH=k AUTHENTICATION_JWT_CONFIG_ISSUER=c", "skipIssuerCheck"),
            ("AUTHENTICATION_JWT_CONFIG_AUDIENCE=c", "skipClientIDCheck"),
            ("AUTHENTICATION_JWT_CONFIG_SIGNATURE_TYPE=ES256", "name their own algorithms"),
            ("AUTHENTICATION_JWT_CONFIG_FILE_PATH=k AUTHENTICATION_TYPE=jwt", "set `authentication.type: oidc`"),
            ("AUTHENTICATION_JWT_CONFIG_JWKS_URL=http://a AUTHENTICATION_PROVIDER_TOKEN_FILE=t", "https://"),
            ("AUTHENTICATION_JWT_CONFIG_JWKS_URL=http://a AUTHENTICATION_PROVIDER_CA_FILE=c", "https://"),
        ];

        for (given, expected) in rows {
            let message = with(&format!("{PROVIDER} AUTHENTICATION_TYPE=oidc {given}")).unwrap_err();
            assert!(message.contains(expected), "{given}: {message}");
        }
    }

    #[test]
    fn weak_token_settings_are_warned_about() {
        let secret = format!("AUTHENTICATION_TYPE=oidc {HS256} AUTHENTICATION_JWT_CONFIG_FILE_PATH=k");
        let rows = [
            ("AUTHENTICATION_TYPE=oidc AUTHENTICATION_LOCAL_TOKENS_KEY=hush", "localTokens.key` is shorter"),
            (&secret, "replaces the provider's keys"),
        ];

        for (given, expected) in rows {
            let warnings = load(&format!("{PROVIDER} {given}")).unwrap().warnings.concat();
            assert!(warnings.contains(expected), "{given}: {warnings}");
        }
    }

    #[test]
    fn a_list_of_audiences_replaces_the_skipped_check_of_a_provider() {
        let provider = r#"AUTHENTICATION_CONFIG={"issuer":"https://a","skipClientIDCheck":true}"#;
        let given = "AUTHENTICATION_ENABLE=1 AUTHENTICATION_TYPE=oidc AUTHENTICATION_JWT_CONFIG_AUDIENCE=b,c";

        assert_eq!(with(&format!("{given} {provider}")).unwrap().tokens.unwrap().rules.audience, ["b", "c"]);
    }

    #[test]
    fn inline_text_overrides_files_and_files_override_urls() {
        let all = "SECURITY_CERT_DATA=c SECURITY_CERT_FILENAME=c.pem SECURITY_KEY_FILENAME=k.pem \
             AUTHORIZATION_ENABLE=on AUTHORIZATION_FILE_PATH=p.json AUTHORIZATION_URL=http://p";
        let options = with(all).unwrap();
        let certificates = options.certificates.unwrap();
        assert_eq!(certificates.certificate, Source::Text("c".to_owned()));
        assert_eq!(certificates.key, Source::File("k.pem".into()));
        assert_eq!(options.policy.unwrap().source, Source::File("p.json".into()));
        assert!(options.tokens.is_none() && options.client_id_from_certificate && !options.metrics_are_public);
        assert_eq!(with("AUTHENTICATION_ENABLE=0 AUTHENTICATION_JWT_CONFIG_KEY=hush").unwrap().tokens, None);
    }

    #[test]
    fn a_port_serves_other_machines_only_with_authentication_or_an_address() {
        let rows = [
            ("", true, true),
            ("AUTHENTICATION_ENABLE=0 SECURITY_CERT_DATA=c SECURITY_KEY_DATA=k API_OPEN=1", true, true),
            ("GRPC_BIND_ADDRESS=::", false, true),
            ("API_BIND_ADDRESS=::", true, false),
            ("KUBEMQ_DEFAULT_BIND_ADDRESS=::", false, false),
            ("AUTHENTICATION_ENABLE=1 AUTHENTICATION_USERS=1", false, false),
            ("SECURITY_CERT_DATA=c SECURITY_KEY_DATA=k SECURITY_CA_DATA=a", false, false),
        ];
        for (given, clients, management) in rows {
            assert_eq!(with(given).unwrap().local_only, LocalOnlyPorts { clients, management }, "{given}");
        }
    }
}
