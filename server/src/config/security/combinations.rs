//! Guarantee: adding a setting never admits a caller that was rejected, unless that is the setting's purpose.
//!
//! Each combination of the settings is added to an OpenID Connect provider. Each caller then tries to read the queue
//! `billing`, on a client port and on the management port.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use kubemq_access::tokens::{SignatureAlgorithm, sign};
use kubemq_access::{Authenticated, ConnectionInfo, Credentials, Security};
use kubemq_broker::Kind;
use kubemq_policy::access::Action;
use kubemq_runtime::Runtime;
use kubemq_security::testing::start_provider;
use kubemq_security::{CertificateAuthority, ProviderFiles, Source};
use serde_json::{Value, json};

use super::tests::with;

const LOCAL_SECRET: &str = "the-secret-of-local-tokens";
const ADMIN_PASSWORD: &str = "the-admins-password";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Token {
    None,
    Billing,
    OtherTeam,
    Unnamed,
    OtherAudience,
    OtherIssuer,
    Endless,
    Dashboard,
    Local,
    UnnamedLocal,
    OtherSecret,
    NamedAdmin,
    AdminPassword,
    WrongPassword,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    token: Token,
    certificate: Option<&'static str>,
    is_management_port: bool,
}

struct Setting {
    variables: String,
    /// Returns whether the setting exists to admit such a caller.
    admits: fn(&Attempt) -> bool,
}

async fn settings(issuer: &str, directory: &Path, runtime: &Runtime) -> Vec<Setting> {
    let file = |name: &str, text: &str| {
        std::fs::write(directory.join(name), text).unwrap();
        directory.join(name).display().to_string()
    };
    let ca = CertificateAuthority::create(runtime.clock.wall()).unwrap();
    let server = ca.sign_server(&["localhost".to_owned()]).unwrap();
    let keys = Source::of_issuer(issuer, ProviderFiles::default()).read(runtime).await.unwrap();
    let discovery: Value = serde_json::from_str(&Source::Url(issuer.to_owned()).read(runtime).await.unwrap()).unwrap();
    let policy = json!([{"ClientID": "billing", "Channel": "billing", "Queues": true, "Read": true}]);

    let admits_nobody = |variables: String| Setting { variables, admits: |_| false };
    vec![
        admits_nobody(format!("AUTHENTICATION_JWT_CONFIG_JWKS_URL={}", discovery["jwks_uri"].as_str().unwrap())),
        admits_nobody(format!("AUTHENTICATION_JWT_CONFIG_FILE_PATH={}", file("keys.json", &keys))),
        admits_nobody("AUTHENTICATION_JWT_CONFIG_AUDIENCE=wiki".to_owned()),
        admits_nobody("AUTHENTICATION_IDENTITY_CLAIM=sub".to_owned()),
        admits_nobody(format!("AUTHORIZATION_ENABLE=1 AUTHORIZATION_POLICY_DATA={policy}")),
        admits_nobody(format!(
            "SECURITY_CERT_FILENAME={} SECURITY_KEY_FILENAME={} SECURITY_CA_FILENAME={}",
            file("server.pem", &server.certificate),
            file("server.key", &server.key),
            file("ca.pem", &ca.root_certificate().unwrap().certificate),
        )),
        Setting {
            variables: "SECURITY_CERTIFICATES_NAME_CLIENTS=false".to_owned(),
            admits: |attempt| attempt.certificate.is_some(),
        },
        Setting {
            variables: format!("API_OIDC_ISSUER={issuer} API_OIDC_CLIENT_ID=dashboard"),
            admits: |attempt| attempt.token == Token::Dashboard && attempt.is_management_port,
        },
        Setting {
            variables: format!("AUTHENTICATION_LOCAL_TOKENS_KEY={LOCAL_SECRET}"),
            admits: |attempt| attempt.token == Token::Local,
        },
        admits_nobody("AUTHENTICATION_USERS=1".to_owned()),
        Setting {
            variables: format!("AUTHENTICATION_ADMIN_PASSWORD={ADMIN_PASSWORD}"),
            admits: |attempt| attempt.token == Token::AdminPassword,
        },
    ]
}

fn tokens(issuer: &str, key: &str) -> Vec<(Token, String)> {
    let from_provider = |claim: &str, value: Value| {
        let mut claims = json!({"iss": issuer, "aud": "broker", "sub": "billing", "exp": u32::MAX});
        claims[claim] = value;
        claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        sign(&claims, SignatureAlgorithm::from_name("ES256").unwrap(), key).unwrap()
    };
    let local = |claim: &str, secret: &str| {
        let claims = json!({claim: "billing", "exp": u32::MAX});
        sign(&claims, SignatureAlgorithm::from_name("HS256").unwrap(), secret).unwrap()
    };

    vec![
        (Token::None, String::new()),
        (Token::Billing, from_provider("sub", json!("billing"))),
        (Token::OtherTeam, from_provider("sub", json!("orders"))),
        (Token::Unnamed, from_provider("sub", Value::Null)),
        (Token::OtherAudience, from_provider("aud", json!("wiki"))),
        (Token::OtherIssuer, from_provider("iss", json!("other"))),
        (Token::Endless, from_provider("exp", Value::Null)),
        (Token::Dashboard, from_provider("aud", json!("dashboard"))),
        (Token::Local, local("ClientID", LOCAL_SECRET)),
        (Token::UnnamedLocal, local("sub", LOCAL_SECRET)),
        (Token::OtherSecret, local("ClientID", "another-secret")),
        (Token::NamedAdmin, from_provider("sub", json!("admin"))),
        (Token::AdminPassword, format!("admin:{ADMIN_PASSWORD}")),
        (Token::WrongPassword, format!("billing:{ADMIN_PASSWORD}")),
    ]
}

/// Makes the first login of the admin, after which its password is recognized.
async fn log_in_as_admin(security: &Security) {
    let credentials = Credentials::password("admin", ADMIN_PASSWORD);
    let peer = ConnectionInfo { certificate: Some("admin".into()), ..ConnectionInfo::default() };

    security.retry(&credentials, &peer, || security.authenticate(&credentials, &peer)).await.unwrap();
}

fn successful_attempts(
    security: &Security,
    options: &kubemq_security::Options,
    tokens: &[(Token, String)],
) -> BTreeSet<Attempt> {
    // A caller whose credentials name no client claims the name that suits it.
    let may_read = |caller: Authenticated| {
        security.access_of(&caller).allows(
            caller.client.as_deref().unwrap_or("billing"),
            Kind::Queue,
            "billing",
            Action::Read,
        )
    };

    let mut successful = BTreeSet::new();
    for (token, text) in tokens {
        let credentials = Credentials::parse(text);
        for certificate in [None, Some("billing"), Some("orders")] {
            let presented = certificate.filter(|_| options.requires_client_certificate());
            let peer = ConnectionInfo { certificate: presented.map(Arc::from), ..ConnectionInfo::default() };

            if security.authenticate(&credentials, &peer).is_ok_and(may_read) {
                successful.insert(Attempt { token: *token, certificate, is_management_port: false });
            }
            if security.authenticate_operator(&credentials, &peer).is_ok_and(may_read) {
                successful.insert(Attempt { token: *token, certificate, is_management_port: true });
            }
        }
    }
    successful
}

/// Checks what must hold whichever other settings there are.
fn assert_protected(options: &kubemq_security::Options, successful: &BTreeSet<Attempt>, given: &str) {
    let owner = Attempt { token: Token::Billing, certificate: Some("billing"), is_management_port: false };
    assert!(successful.contains(&owner), "{given}");

    for attempt in successful {
        let has_billing_token =
            matches!(attempt.token, Token::Billing | Token::Dashboard | Token::Local | Token::AdminPassword);
        let has_valid_token =
            has_billing_token || matches!(attempt.token, Token::OtherTeam | Token::Unnamed | Token::NamedAdmin);
        assert!(has_valid_token, "{attempt:?}: {given}");

        if options.requires_client_certificate() {
            assert!(attempt.certificate.is_some(), "{attempt:?}: {given}");
        }
        if options.policy.is_some() && !has_billing_token {
            assert_eq!(attempt.certificate, Some("billing"), "{attempt:?}: {given}");
        }
    }
}

#[tokio::test]
async fn adding_a_setting_admits_only_the_callers_that_it_is_for() {
    let runtime = Runtime::real();
    let directory = tempfile::tempdir().unwrap();
    let (issuer, key) = start_provider(&runtime).await;
    let settings = settings(&issuer, directory.path(), &runtime).await;
    let tokens = tokens(&issuer, &key);
    let keys = std::fs::read_to_string(directory.path().join("keys.json")).unwrap();
    let provider = json!({"issuer": issuer, "clientID": "broker"});

    // Each bit of a combination stands for one setting.
    let mut results = BTreeMap::<usize, BTreeSet<Attempt>>::new();
    for combination in 0..1_usize << settings.len() {
        let chosen: Vec<usize> = (0..settings.len()).filter(|index| combination & (1 << index) != 0).collect();
        let given = chosen.iter().map(|index| settings[*index].variables.as_str()).collect::<Vec<_>>().join(" ");
        // Deriving passwords takes time, and does not depend on where the token keys come from.
        let has_admin = given.contains("ADMIN_PASSWORD");
        if (has_admin || given.contains("AUTHENTICATION_USERS")) && given.contains("JWT_CONFIG") {
            continue;
        }

        let all = format!("AUTHENTICATION_ENABLE=1 AUTHENTICATION_TYPE=oidc AUTHENTICATION_CONFIG={provider} {given}");
        let Ok(mut options) = with(&all) else { continue };

        // Hundreds of fetches that each load the system's CAs would take minutes.
        options.tokens.as_mut().unwrap().key = Source::Text(keys.clone());
        options.login_ca = Some(directory.path().join("ca.pem"));

        let security = kubemq_security::start(&options, &Default::default(), &runtime).await.unwrap();
        if has_admin {
            log_in_as_admin(&security).await;
        }
        let successful = successful_attempts(&security, &options, &tokens);
        assert_protected(&options, &successful, &given);

        for index in chosen {
            let Some(without) = results.get(&(combination ^ (1 << index))) else { continue };
            let Setting { variables, admits } = &settings[index];
            let unexpected = successful.difference(without).find(|attempt| !admits(attempt));
            assert_eq!(unexpected, None, "{variables} in {given}");
        }
        results.insert(combination, successful);
    }

    // The others have conflicting audiences, a policy without verified names, or an admin without users.
    assert_eq!(results.len(), 312);
}
