//! Signs requests and login tokens with AWS Signature Version 4.

use kubemq_connectors::Failure;
use reqsign::aws::{Credential, EMPTY_STRING_SHA256, PercentEncodingMode, RequestSigner};
use reqsign::hash::{hex_hmac_sha256, hex_sha256, hmac_sha256};
use reqsign::time::Timestamp;
use reqsign::{Context, SignRequest as _};
use reqwest::Request;
use reqwest::header::CONTENT_LENGTH;

use super::Credentials;
use crate::cloud;
use crate::http::{self, percent_encode};

/// Signs for one service in one region.
#[derive(Clone)]
pub(crate) struct Signer {
    credentials: Credentials,
    service: String,
    region: String,
}

impl Signer {
    pub(crate) fn new(credentials: Credentials, service: &str, region: &str) -> Result<Self, Failure> {
        // Both become part of a host name or a header.
        for (name, value) in [("service", service), ("region", region)] {
            if value.is_empty() || !value.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
                return Err(Failure::permanent(format_args!("`{name}: {value}` is not the name of an AWS {name}")));
            }
        }
        Ok(Self { credentials, service: service.to_owned(), region: region.to_owned() })
    }

    /// Returns the host name of the service in the region.
    pub(crate) fn host(&self) -> String {
        let suffix = if self.region.starts_with("cn-") { ".cn" } else { "" };
        format!("{}.{}.amazonaws.com{suffix}", self.service, self.region)
    }

    pub(crate) async fn sign(&self, request: &mut Request) -> Result<(), Failure> {
        let credential = self.credentials.get().await?;
        // Only S3 accepts an unsigned body, which is the library's default.
        let hash = hex_sha256(request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default());
        http::add(request.headers_mut(), [("x-amz-content-sha256", hash.as_str())])?;
        let mut parts = cloud::parts(request)?;
        // OpenSearch Serverless rejects a signature that covers the length.
        let length = parts.headers.remove(CONTENT_LENGTH).map(|length| (CONTENT_LENGTH, length));
        RequestSigner::new(&self.service, &self.region)
            .with_percent_encoding_mode(PercentEncodingMode::Double)
            .sign_request(&Context::new(), &mut parts, Some(&credential), None)
            .await
            .map_err(|error| cloud::context::failure("AWS", &error))?;
        parts.headers.extend(length);
        *request.headers_mut() = parts.headers;
        Ok(())
    }

    /// Returns a presigned URL without its scheme, which RDS accepts as a password for 15 minutes.
    pub(crate) async fn token(&self, host: &str, parameters: &[(&str, &str)]) -> Result<String, Failure> {
        Ok(self.token_at(&self.credentials.get().await?, host, parameters, Timestamp::now()))
    }

    /// The library presigns only as S3 expects it, with an unsigned body.
    fn token_at(&self, credential: &Credential, host: &str, parameters: &[(&str, &str)], now: Timestamp) -> String {
        let (scope, date) = (format!("{}/{}", credential.access_key_id, self.scope(now)), now.format_iso8601());
        let mut pairs = vec![
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
            ("X-Amz-Credential", scope.as_str()),
            ("X-Amz-Date", date.as_str()),
            ("X-Amz-Expires", "900"),
            ("X-Amz-SignedHeaders", "host"),
        ];
        pairs.extend(credential.session_token.as_deref().map(|token| ("X-Amz-Security-Token", token)));
        pairs.extend_from_slice(parameters);
        pairs.sort_unstable();
        let query: Vec<String> =
            pairs.iter().map(|(name, value)| format!("{name}={}", percent_encode(value))).collect();
        let query = query.join("&");
        let canonical = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{EMPTY_STRING_SHA256}");
        format!("{host}/?{query}&X-Amz-Signature={}", self.signature(credential, &canonical, now))
    }

    /// Returns the response to the login challenge of Amazon Keyspaces.
    pub(crate) async fn keyspaces_login(&self, nonce: &str) -> Result<String, Failure> {
        Ok(self.keyspaces_login_at(&self.credentials.get().await?, nonce, Timestamp::now()))
    }

    fn keyspaces_login_at(&self, credential: &Credential, nonce: &str, now: Timestamp) -> String {
        let (key, date) = (&credential.access_key_id, format!("{}.000Z", &now.format_rfc3339_zulu()[..19]));
        let canonical = format!(
            "PUT\n/authenticate\nX-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={key}%2F{}&X-Amz-Date={}&\
             X-Amz-Expires=900\nhost:cassandra\n\nhost\n{}",
            percent_encode(&self.scope(now)),
            percent_encode(&date),
            hex_sha256(nonce.as_bytes())
        );
        let signature = self.signature_dated(credential, &canonical, now, &date);
        let token = credential.session_token.as_ref().map(|token| format!(",session_token={token}"));
        format!("signature={signature},access_key={key},amzdate={date}{}", token.unwrap_or_default())
    }

    fn scope(&self, now: Timestamp) -> String {
        format!("{}/{}/{}/aws4_request", now.format_date(), self.region, self.service)
    }

    fn signature(&self, credential: &Credential, canonical_request: &str, now: Timestamp) -> String {
        self.signature_dated(credential, canonical_request, now, &now.format_iso8601())
    }

    /// `date` is `now` as the service wants it written.
    fn signature_dated(&self, credential: &Credential, canonical_request: &str, now: Timestamp, date: &str) -> String {
        let (scope, secret) = (self.scope(now), format!("AWS4{}", credential.secret_access_key));
        let key = scope.split('/').fold(secret.into_bytes(), |key, part| hmac_sha256(&key, part.as_bytes()));
        let hash = hex_sha256(canonical_request.as_bytes());
        hex_hmac_sha256(&key, format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{hash}").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn signer(secret: &str, service: &str) -> (Signer, Credential) {
        let credentials = Credentials::fixed("akid", secret, None);
        (Signer::new(credentials.clone(), service, "us-east-1").unwrap(), credentials.get().await.unwrap())
    }

    /// The test vector of the AWS SDK for Rust.
    #[tokio::test]
    async fn rds_token_matches_the_published_vector() {
        let (signer, credential) = signer("secret", "rds-db").await;
        let (host, now) = ("prod-instance.us-east-1.rds.amazonaws.com:3306", "2024-08-26T22:00:00Z".parse().unwrap());
        let token = signer.token_at(&credential, host, &[("Action", "connect"), ("DBUser", "peccy")], now);
        assert!(token.starts_with(&format!("{host}/?Action=connect&DBUser=peccy&X-Amz-Algorithm=")), "{token}");
        assert!(token.ends_with("=dd0cba843009474347af724090233265628ace491ea17ce3eb3da098b983ad89"), "{token}");
    }

    /// The test vector of Amazon's plugins for Cassandra drivers.
    #[tokio::test]
    async fn keyspaces_login_matches_the_published_vector() {
        let credentials = Credentials::fixed("UserID-1", "UserSecretKey-1", Some("t"));
        let (credential, now) = (credentials.get().await.unwrap(), "2020-06-09T22:41:51Z".parse().unwrap());
        let signer = Signer::new(credentials, "cassandra", "us-west-2").unwrap();
        assert_eq!(
            signer.keyspaces_login_at(&credential, "91703fdc2ef562e19fbdab0f58e42fe5", now),
            "signature=7f3691c18a81b8ce7457699effbfae5b09b4e0714ab38c1292dbdf082c9ddd87,access_key=UserID-1,\
             amzdate=2020-06-09T22:41:51.000Z,session_token=t"
        );
    }

    /// The library's clock cannot be set. So `signature` is checked against the case `post-vanilla` of Amazon's test
    /// suite, and the library against `signature`.
    #[tokio::test]
    async fn request_signature_matches_the_published_vector() {
        let (signer, credential) = signer("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY", "service").await;
        let headers = "host:example.amazonaws.com\nx-amz-date:20150830T123600Z\n\nhost;x-amz-date";
        let (vanilla, then) = (format!("POST\n/\n\n{headers}\n{EMPTY_STRING_SHA256}"), "2015-08-30T12:36:00Z");
        let expected = "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b";
        assert_eq!(signer.signature(&credential, &vanilla, then.parse().unwrap()), expected);

        let url = "http://127.0.0.1:1/a%3Ab?x=1%202".parse().unwrap();
        let mut request = cloud::request(reqwest::Method::POST, url, &[], "body".into()).unwrap();
        signer.sign(&mut request).await.unwrap();
        let header = |name: &str| request.headers()[name].to_str().unwrap();
        let (date, hash) = (header("x-amz-date"), hex_sha256(b"body"));
        let canonical = format!(
            "POST\n/a%253Ab\nx=1%202\nhost:127.0.0.1:1\nx-amz-content-sha256:{hash}\nx-amz-date:{date}\n\n\
             host;x-amz-content-sha256;x-amz-date\n{hash}"
        );
        let signature = signer.signature(&credential, &canonical, date.parse().unwrap());
        assert!(header("authorization").ends_with(&signature), "{}", header("authorization"));
        assert_eq!(header("content-length"), "4");
    }
}
