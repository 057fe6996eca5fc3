//! Where the requests to a bucket go, and how they are signed.

mod store;
mod stores;

use kubemq_tests::api::Api;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Options, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// Rejects one request with an error that quotes it, as S3 does, and returns its head.
async fn reject_request(listener: &TcpListener) -> String {
    let (mut socket, _) = timeout(WAIT_TIMEOUT, listener.accept()).await.unwrap().unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(socket.read_u8().await.unwrap().into());
    }

    let body = format!("<Error><Code>AccessDenied</Code><Request>{head}</Request></Error>");
    let response =
        format!("HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    socket.write_all(response.as_bytes()).await.unwrap();
    head
}

#[tokio::test]
async fn requests_go_to_the_endpoint_with_the_chosen_credentials_which_are_never_shown() {
    let keys = ["KUBEMQ_BUCKET_KEY=hush-own", "KUBEMQ_BUCKET_SECRET=hush-secret"];

    for (credentials, key) in [(&keys[..], "hush-own"), (&["bucket.useRole=true"][..], "hush-role")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let endpoint = format!("bucket.endpoint=http://{address}");
        let metadata = format!("AWS_METADATA_ENDPOINT=http://{address}");
        let mut settings = vec!["bucket.url=s3://history/prod", "bucket.region=eu-west-7", &endpoint, &metadata];
        settings.extend(["AWS_ACCESS_KEY_ID=hush-role", "AWS_SECRET_ACCESS_KEY=hush-secret"]);
        settings.extend_from_slice(credentials);

        let server = match Server::try_start(Options::of(&settings)).await {
            Ok(server) => server,
            Err(failure) => {
                assert!(failure.output.contains("--features cloud-buckets"), "{}", failure.output);
                continue;
            }
        };
        let head = reject_request(&listener).await;
        assert!(head.starts_with("GET /history/prod/owner.json "), "{head}");
        assert!(head.contains(&format!("Credential={key}/")) && head.contains("/eu-west-7/s3/"), "{head}");

        // A listing would tell whether the object is only missing.
        assert!(reject_request(&listener).await.starts_with("GET /history?"));
        server.wait_for_log("AccessDenied").await;
        assert!(!server.log().contains("hush"));
        for path in ["/bucket", "/overview", "/config"] {
            assert!(!Api::of(&server).get(path).await.to_string().contains("hush"), "{path}");
        }
    }
}
