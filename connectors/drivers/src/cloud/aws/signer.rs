//! AWS Signature Version 4, for every kind that calls AWS: signed requests, presigned URLs and login tokens.

use std::time::Duration;

use axum::http::request::Parts;
use kubemq_connectors::Failure;
use reqsign::aws::{Credential, EMPTY_STRING_SHA256, PercentEncodingMode, RequestSigner};
use reqsign::hash::{hex_hmac_sha256, hex_sha256, hmac_sha256};
use reqsign::time::Timestamp;
use reqsign::{Context, SignRequest as _};
use reqwest::header::{CONTENT_LENGTH, HeaderMap};
use reqwest::{Method, Request, Url};

use super::{Credentials, partition};
use crate::cloud;
use crate::http::{self, percent_encode};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How many seconds a login token is valid.
const TOKEN_TTL: &str = "900";
/// How long a presigned URL is valid.
const URL_TTL: Duration = Duration::from_secs(300);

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

    /// Signs for S3. Compatible services choose their own names for regions, so any name is accepted.
    pub(crate) fn for_s3(credentials: Credentials, region: &str) -> Self {
        Self { credentials, service: "s3".to_owned(), region: region.to_owned() }
    }

    pub(crate) fn region(&self) -> &str {
        &self.region
    }

    /// Returns the host name of the service in the region.
    pub(crate) fn host(&self) -> String {
        partition::host(&self.service, &self.region)
    }

    /// Adds a signature of the URL, the headers and the body to a request's headers.
    pub(crate) async fn sign(&self, request: &mut Request) -> Result<(), Failure> {
        let hash = hex_sha256(request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default());
        let mut parts = cloud::parts(request)?;
        http::add(&mut parts.headers, [("x-amz-content-sha256", hash.as_str())])?;
        // OpenSearch Serverless rejects a signature that covers the length.
        parts.headers.remove(CONTENT_LENGTH);

        // Every service but S3 encodes the path a second time.
        self.sign_parts(&mut parts, PercentEncodingMode::Double, None).await?;
        request.headers_mut().extend(parts.headers);
        Ok(())
    }

    /// Adds a signature to the query of a URL for S3. It covers `headers`, but not the body.
    pub(crate) async fn presign(&self, method: &Method, url: Url, headers: &HeaderMap) -> Result<Url, Failure> {
        let mut parts = cloud::parts(&Request::new(method.clone(), url))?;
        for (name, value) in headers {
            // The library signs only ASCII, and does not collapse spaces as S3 does. A message's content type may be
            // anything, and S3 accepts it unsigned.
            if value.to_str().is_ok_and(|text| !text.contains("  ") && !text.contains('\t')) {
                parts.headers.append(name, value.clone());
            }
        }

        self.sign_parts(&mut parts, PercentEncodingMode::Single, Some(URL_TTL)).await?;
        parts.uri.to_string().parse().map_err(Failure::permanent)
    }

    async fn sign_parts(
        &self,
        parts: &mut Parts,
        mode: PercentEncodingMode,
        ttl: Option<Duration>,
    ) -> Result<(), Failure> {
        let signer = RequestSigner::new(&self.service, &self.region).with_percent_encoding_mode(mode);
        let signed = signer.sign_request(&Context::new(), parts, Some(&self.credential().await?), ttl).await;

        signed.map_err(|error| Failure::setup(format_args!("cannot sign the request for AWS: {error}")))
    }

    async fn credential(&self) -> Result<Credential, Failure> {
        let mut credential = self.credentials.get().await?;
        // A service rejects an empty token.
        credential.session_token.take_if(|token| token.is_empty());
        // The library would reject a credential that expires before a presigned URL does, although that is used at once.
        credential.expires_in = None;

        Ok(credential)
    }
}

/// Login tokens, which the library cannot sign. It puts a payload's hash into a presigned URL only with an additional
/// signed header, which these services never receive, and Keyspaces has its own format of dates.
impl Signer {
    /// Returns a presigned URL without its scheme, which RDS and MSK accept as a password.
    pub(crate) async fn token(&self, host: &str, parameters: &[(&str, &str)]) -> Result<String, Failure> {
        Ok(self.token_at(&self.credential().await?, host, parameters, Timestamp::now()))
    }

    fn token_at(&self, credential: &Credential, host: &str, parameters: &[(&str, &str)], now: Timestamp) -> String {
        let mut parameters = parameters.to_vec();
        parameters.push(("X-Amz-SignedHeaders", "host"));
        parameters.extend(credential.session_token.as_deref().map(|token| ("X-Amz-Security-Token", token)));

        let date = now.format_iso8601();
        let query = self.query(credential, &parameters, now, &date);
        let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{EMPTY_STRING_SHA256}");
        format!("{host}/?{query}&X-Amz-Signature={}", self.signature(credential, &request, now, &date))
    }

    /// Returns the response to the login challenge of Amazon Keyspaces.
    pub(crate) async fn keyspaces_login(&self, nonce: &str) -> Result<String, Failure> {
        Ok(self.keyspaces_login_at(&self.credential().await?, nonce, Timestamp::now()))
    }

    fn keyspaces_login_at(&self, credential: &Credential, nonce: &str, now: Timestamp) -> String {
        let date = format!("{}.000Z", &now.format_rfc3339_zulu()[..19]);
        let query = self.query(credential, &[], now, &date);
        let request = format!("PUT\n/authenticate\n{query}\nhost:cassandra\n\nhost\n{}", hex_sha256(nonce.as_bytes()));

        let signature = self.signature(credential, &request, now, &date);
        let token = credential.session_token.as_ref().map(|token| format!(",session_token={token}"));
        format!(
            "signature={signature},access_key={},amzdate={date}{}",
            credential.access_key_id,
            token.unwrap_or_default()
        )
    }

    /// Returns the canonical query of a token.
    fn query(&self, credential: &Credential, parameters: &[(&str, &str)], now: Timestamp, date: &str) -> String {
        let key = format!("{}/{}", credential.access_key_id, self.scope(now).join("/"));
        let mut pairs = vec![("X-Amz-Algorithm", ALGORITHM), ("X-Amz-Credential", &key)];
        pairs.extend([("X-Amz-Date", date), ("X-Amz-Expires", TOKEN_TTL)]);
        pairs.extend(parameters);
        pairs.sort_unstable();

        pairs.iter().map(|(name, value)| format!("{name}={}", percent_encode(value))).collect::<Vec<_>>().join("&")
    }

    fn scope(&self, now: Timestamp) -> [String; 4] {
        [now.format_date(), self.region.clone(), self.service.clone(), "aws4_request".to_owned()]
    }

    /// Signs a canonical request. `date` is `now` as the service wants it written.
    fn signature(&self, credential: &Credential, request: &str, now: Timestamp, date: &str) -> String {
        let scope = self.scope(now);
        let secret = format!("AWS4{}", credential.secret_access_key);
        let key = scope.iter().fold(secret.into_bytes(), |key, part| hmac_sha256(&key, part.as_bytes()));

        let text = format!("{ALGORITHM}\n{date}\n{}\n{}", scope.join("/"), hex_sha256(request.as_bytes()));
        hex_hmac_sha256(&key, text.as_bytes())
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
        let host = "prod-instance.us-east-1.rds.amazonaws.com:3306";
        let now = "2024-08-26T22:00:00Z".parse().unwrap();
        let token = signer.token_at(&credential, host, &[("Action", "connect"), ("DBUser", "peccy")], now);
        assert!(token.starts_with(&format!("{host}/?Action=connect&DBUser=peccy&X-Amz-Algorithm=")), "{token}");
        assert!(token.ends_with("=dd0cba843009474347af724090233265628ace491ea17ce3eb3da098b983ad89"), "{token}");
    }

    /// The test vector of Amazon's plugins for Cassandra drivers.
    #[tokio::test]
    async fn keyspaces_login_matches_the_published_vector() {
        let credentials = Credentials::fixed("UserID-1", "UserSecretKey-1", Some("t"));
        let credential = credentials.get().await.unwrap();
        let now = "2020-06-09T22:41:51Z".parse().unwrap();
        let signer = Signer::new(credentials, "cassandra", "us-west-2").unwrap();
        assert_eq!(
            signer.keyspaces_login_at(&credential, "91703fdc2ef562e19fbdab0f58e42fe5", now),
            "signature=7f3691c18a81b8ce7457699effbfae5b09b4e0714ab38c1292dbdf082c9ddd87,access_key=UserID-1,\
             amzdate=2020-06-09T22:41:51.000Z,session_token=t"
        );
    }

    /// The library always signs at the current time, so its signatures are compared with ours of a literal request.
    #[tokio::test]
    async fn a_presigned_url_has_its_path_encoded_once_and_may_outlast_its_credential() {
        let mut credential = Credentials::fixed("akid", "secret", Some("t/=")).get().await.unwrap();
        credential.expires_in = Some(Timestamp::now() + URL_TTL / 2);
        let signer = Signer::for_s3(Credentials::Fixed(credential.clone()), "eu");
        let mut headers = HeaderMap::new();
        http::add(&mut headers, [("content-type", "a;  b"), ("content-encoding", "é"), ("if-none-match", "*")])
            .unwrap();

        let url = "http://[::1]:1/a%20%2B%C3%A9//b?prefix=c%20d".parse().unwrap();
        let url = signer.presign(&Method::PUT, url, &headers).await.unwrap();

        let date = url.query_pairs().find(|(name, _)| name == "X-Amz-Date").unwrap().1;
        let query = format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=akid%2F{}%2Feu%2Fs3%2Faws4_request&X-Amz-Date={date}&\
             X-Amz-Expires=300&X-Amz-Security-Token=t%2F%3D&X-Amz-SignedHeaders=host%3Bif-none-match",
            &date[..8]
        );
        let request = format!(
            "PUT\n/a%20%2B%C3%A9//b\n{query}&prefix=c%20d\nhost:[::1]:1\nif-none-match:*\n\n\
             host;if-none-match\nUNSIGNED-PAYLOAD"
        );
        let signature = signer.signature(&credential, &request, date.parse().unwrap(), &date);
        assert_eq!(url.query().unwrap(), format!("prefix=c%20d&{query}&X-Amz-Signature={signature}"));
    }

    #[tokio::test]
    async fn a_request_has_its_path_encoded_twice_and_its_body_signed_without_the_length() {
        let credentials = Credentials::fixed("akid", "secret", Some(""));
        let signer = Signer::new(credentials, "es", "us-east-1").unwrap();
        let url = "https://example.com:443/a%3Ab,c?q=a+b&pretty&a=1&a=0".parse().unwrap();
        let mut request = cloud::request(Method::POST, url, &[], "body".into()).unwrap();

        signer.sign(&mut request).await.unwrap();

        let header = |name: &str| request.headers()[name].to_str().unwrap();
        let date = header("x-amz-date");
        let hash = hex_sha256(b"body");
        let canonical = format!(
            "POST\n/a%253Ab%2Cc\na=0&a=1&pretty=&q=a%2Bb\nhost:example.com\nx-amz-content-sha256:{hash}\n\
             x-amz-date:{date}\n\nhost;x-amz-content-sha256;x-amz-date\n{hash}"
        );
        let signature = signer.signature(&signer.credential().await.unwrap(), &canonical, date.parse().unwrap(), date);
        assert!(header("authorization").ends_with(&format!(", Signature={signature}")));
        assert_eq!(header("content-length"), "4");
    }
}
