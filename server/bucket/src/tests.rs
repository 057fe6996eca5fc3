//! Tests against a scripted HTTP server on the loopback interface. `tests/services` has those against real servers.

#![expect(clippy::disallowed_types, reason = "the scripted server uses real sockets")]

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::*;

const SECRET: &str = "aHVzaGh1c2hodXNo";
const GOOGLE_KEY: &str = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
const NO_STALL: Duration = Duration::from_secs(120);

#[expect(deprecated, reason = "the program uses this provider too")]
fn start(scheme: &str, stall_timeout: Duration) -> (TcpListener, CloudOptions) {
    rustls::crypto::ring::default_provider().install_default().ok();
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(256 << 10).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();

    let options = CloudOptions {
        scheme: scheme.to_owned(),
        bucket: "bucket".to_owned(),
        prefix: "prefix".to_owned(),
        endpoint: Some(format!("http://{}", socket.local_addr().unwrap())),
        key: Some("keyid".to_owned()),
        secret: Some(if scheme == "gs" { GOOGLE_KEY } else { SECRET }.to_owned()),
        stall_timeout,
        ..CloudOptions::default()
    };
    (socket.listen(16).unwrap(), options)
}

/// Accepts a request, and returns its connection and its head.
async fn accept(listener: &TcpListener) -> (TcpStream, String) {
    let mut socket = listener.accept().await.unwrap().0;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(socket.read_u8().await.unwrap().into());
    }
    (socket, head)
}

async fn respond(mut socket: TcpStream, status: u16, body: &str) {
    let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
}

#[tokio::test]
async fn an_error_has_the_code_of_the_response_and_nothing_that_it_quotes() {
    for scheme in ["s3", "gs", "az"] {
        let (listener, options) = start(scheme, NO_STALL);
        let bucket = open(&options, &Runtime::real()).unwrap();

        for (status, code, expected) in [
            (403, "AccessDenied", Err(BucketError::Denied("status 403, AccessDenied".to_owned()))),
            (403, "RetentionPolicyNotMet", Err(BucketError::Retained("status 403, RetentionPolicyNotMet".to_owned()))),
            (400, SECRET, Err(BucketError::Unavailable("status 400, ***".to_owned()))),
            (404, "NoSuchKey", Err(BucketError::NotFound)),
            (404, "NoSuchBucket", Err(errors::no_bucket())),
            (416, "InvalidRange", Ok(Bytes::new())),
        ] {
            let server = async {
                let (socket, head) = accept(&listener).await;
                assert!(head.replace("%2F", "/").starts_with("GET /bucket/prefix/a "), "{head}");

                let code = if scheme == "gs" { code.replace(SECRET, "keyid") } else { code.to_owned() };
                respond(socket, status, &format!("<Error><Code>{code}</Code><Request>{head}</Request></Error>")).await;

                // The listing that would tell whether the object exists is denied too.
                if code == "AccessDenied" {
                    respond(accept(&listener).await.0, 403, "").await;
                }
            };

            assert_eq!(tokio::join!(bucket.get("a", 0..9), server).0, expected, "{scheme}");
        }
    }
}

#[tokio::test]
async fn an_invalid_secret_is_rejected_without_being_shown() {
    for scheme in ["gs", "az"] {
        let options = CloudOptions { secret: Some("\"hush\"".to_owned()), ..start(scheme, NO_STALL).1 };
        let error = open(&options, &Runtime::real()).err().unwrap().to_string();

        assert!(error.starts_with("bucket.secret must be") && !error.contains("hush"), "{error}");
    }
}

/// Aiven-Open/tiered-storage-for-apache-kafka#820: uploads hung for ever.
#[tokio::test]
async fn requests_to_a_silent_server_time_out() {
    let (_listener, options) = start("s3", Duration::from_millis(100));
    let bucket = open(&options, &Runtime::real()).unwrap();

    assert_eq!(bucket.put("a", vec![0; 16 << 20].into()).await, Err(BucketError::stalled()));
    assert_eq!(bucket.put("a", vec![0; 16].into()).await, Err(BucketError::stalled()));
    assert_eq!(bucket.get("a", 0..9).await, Err(BucketError::stalled()));
    assert_eq!(bucket.list("f", "", 9).await, Err(BucketError::stalled()));
}

#[tokio::test]
async fn an_upload_that_makes_progress_outlasts_the_timeout() {
    const MEBIBYTES: usize = 48;
    let runtime = Runtime::real();
    let stall_timeout = Duration::from_secs(4);
    let (listener, options) = start("s3", stall_timeout);
    let bucket = open(&options, &runtime).unwrap();

    let server = async {
        let mut socket = accept(&listener).await.0;
        let mut buffer = vec![0; 1 << 20];
        for _ in 0..MEBIBYTES {
            socket.read_exact(&mut buffer).await.unwrap();
            runtime.clock.sleep(stall_timeout / 40).await;
        }
        respond(socket, 200, "").await;
    };

    assert_eq!(tokio::join!(bucket.put("a", vec![0; MEBIBYTES << 20].into()), server).0, Ok(()));
}

#[tokio::test]
async fn a_listing_follows_pages_and_applies_an_offset_that_the_server_ignores() {
    let (listener, options) = start("s3", NO_STALL);
    let bucket = open(&options, &Runtime::real()).unwrap();

    let server = async {
        for name in ["a", "b", "c"] {
            let page = format!(
                "<ListBucketResult><Contents><Key>prefix/f/{name}</Key><Size>7</Size>\
                 <LastModified>2026-01-01T00:00:00Z</LastModified></Contents><IsTruncated>true</IsTruncated>\
                 <NextContinuationToken>{name}</NextContinuationToken></ListBucketResult>"
            );
            respond(accept(&listener).await.0, 200, &page).await;
        }
    };
    let listed = tokio::join!(bucket.list("f", "f/a", 2), server).0.unwrap();

    assert_eq!(listed, ["f/b", "f/c"].map(|name| ObjectInfo { name: name.to_owned(), bytes: 7 }));
}

#[tokio::test]
async fn a_denied_read_means_a_missing_object_only_if_a_whole_listing_lacks_it() {
    let (listener, options) = start("s3", NO_STALL);
    let bucket = open(&options, &Runtime::real()).unwrap();
    let entry = |name: &str| {
        format!("<Contents><Key>{name}</Key><Size>7</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
    };

    for (listed, is_missing) in [
        (String::new(), true),
        (entry("prefix/ab"), true),
        (entry("prefix/a"), false),
        ("<NextContinuationToken>more</NextContinuationToken>".to_owned(), false),
    ] {
        let server = async {
            respond(accept(&listener).await.0, 403, "<Error><Code>AccessDenied</Code></Error>").await;
            respond(accept(&listener).await.0, 200, &format!("<ListBucketResult>{listed}</ListBucketResult>")).await;
        };
        let error = tokio::join!(bucket.get("a", 0..9), server).0.unwrap_err();

        assert_eq!(error == BucketError::NotFound, is_missing, "{listed}: {error}");
    }
}

/// apache/arrow-rs-object-store#806
#[tokio::test]
async fn a_whole_object_is_accepted_only_for_a_range_that_covers_it() {
    let (listener, options) = start("s3", NO_STALL);
    let bucket = open(&options, &Runtime::real()).unwrap();

    for (range, object, is_accepted) in
        [(0..9, "abc", true), (0..9, "", true), (0..2, "abc", false), (1..9, "abc", false)]
    {
        let server = async { respond(accept(&listener).await.0, 200, object).await };
        let read = tokio::join!(bucket.get("a", range), server).0;

        assert_eq!(read.ok(), is_accepted.then(|| Bytes::from(object)));
    }
}

#[tokio::test]
async fn a_federated_token_is_reused_and_a_failed_exchange_quotes_nothing() {
    use object_store::CredentialProvider as _;
    use object_store::client::{HttpConnector as _, ReqwestConnector};

    let (listener, _) = start("gs", NO_STALL);
    let url = format!("http://{}", listener.local_addr().unwrap());
    let account = serde_json::json!({
        "type": "external_account", "audience": "a", "subject_token_type": "t", "token_url": url,
        "credential_source": {"url": url},
    });
    let account = reqsign::google::StaticCredentialProvider::new(account.to_string());
    let client = ReqwestConnector::default().connect(&object_store::ClientOptions::new().with_allow_http(true));
    let identity = federation::FederatedIdentity::new(account, client.unwrap(), &Runtime::real());

    let exchange = async |status: u16, body: &str| {
        let server = async {
            respond(accept(&listener).await.0, 200, "outside").await;
            let (mut socket, head) = accept(&listener).await;
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
            socket.read_exact(&mut vec![0; length.parse().unwrap()]).await.unwrap();
            respond(socket, status, body).await;
        };
        tokio::join!(identity.get_credential(), server).0
    };

    for (status, cause) in [(403, "403"), (200, "parse")] {
        let error = exchange(status, &format!("\"{SECRET}\"")).await.unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains(SECRET), "{error}");
    }
    exchange(200, r#"{"access_token": "federated", "expires_in": 3600}"#).await.unwrap();

    drop(listener);
    assert_eq!(identity.get_credential().await.unwrap().bearer, "federated");
}
