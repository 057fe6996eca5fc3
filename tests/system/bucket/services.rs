//! Offloading, backups, a restore and deletions against the servers that stand in for the cloud services.

use kubemq_tests::api::Api;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::{Options, Server};
use serde_json::{Value, json};

use super::{assert_readable, failed_check, offload, offloading_to};
use crate::cluster::health::wait_for_finding;

const WRONG_SECRET: &str = "d3Jvbmctc2VjcmV0";

/// A bucket in a server on the loopback interface.
struct Service {
    url: &'static str,
    endpoint: String,
    key: &'static str,
    secret: &'static str,
}

impl Service {
    fn options(&self, secret: &str) -> Options {
        let mut options = offloading_to(self.url);
        options.set(&["bucket.deleteDelay=0"]);
        for (name, value) in [("ENDPOINT", self.endpoint.as_str()), ("KEY", self.key), ("SECRET", secret)] {
            options.environment.insert(format!("KUBEMQ_BUCKET_{name}"), value.to_owned());
        }
        options
    }

    async fn rejects_a_wrong_secret(&self) {
        let server = Server::start_with(self.options(WRONG_SECRET)).await;

        wait_for_finding(&server, "bucket_failing", "denied access").await;
        assert!(!(failed_check(&server).await + server.log().as_str()).contains(WRONG_SECRET));
    }

    async fn brings_back_a_lost_node(&self) {
        let mut server = Server::start_with(self.options(self.secret)).await;
        let api = Api::of(&server);
        tokio::join!(offload(&server, "kept"), offload(&server, "deleted"));

        api.call("DELETE", "/channels/events_store/deleted", &Value::Null).await;
        api.get_when("/bucket", |status| status["objects"] == 1 && status["retiredObjects"] == 0).await;
        let check = api.ok("POST", "/bucket/check", &json!({})).await;
        assert!(check["faultyCount"] == 0 && check["unknownCount"] == 0, "{check}");

        server.stop().await;
        server.options().set(&["backup.interval=1h"]);
        server.restart().await;
        server.wait_for_metric("kubemq_scheduled_backup_bytes", |bytes| bytes > 0.0).await;
        server.kill();
        server.lose_data();

        let data = server.data();
        let config = data.with_file_name("bucket.yaml");
        let settings = json!({"bucket": {"endpoint": self.endpoint, "key": self.key, "secret": self.secret}});
        std::fs::write(&config, settings.to_string()).unwrap();
        let restore =
            ["backup", "restore", self.url, "--config", config.to_str().unwrap(), "--data", data.to_str().unwrap()];
        printed(&kubemq(&restore).await, 0);

        server.restart().await;
        assert_readable(&server, "kept").await;
        server.manage(&["cluster", "resume"]).await;
        assert!(failed_check(&server).await.contains("kubemq bucket adopt"));
        assert_eq!(Api::of(&server).ok("POST", "/bucket/adopt", &Value::Null).await["owned"], true);
        assert!(!server.log().contains(self.secret));
    }
}

mod seaweedfs {
    use std::process::Command;
    use std::time::Duration;

    use kubemq_tests::wait::WAIT_TIMEOUT;
    use kubemq_tests::{sleep, wait_until};

    use super::Service;
    use crate::servers::seaweedfs::SeaweedFs;

    fn put(url: &str) -> bool {
        let mut curl = Command::new("curl");
        curl.args([
            "-sf",
            "--noproxy",
            "*",
            "--max-time",
            "10",
            "-X",
            "PUT",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            url,
        ]);
        curl.arg("--user").arg(format!("{}:{}", SeaweedFs::KEY, SeaweedFs::SECRET));
        curl.output().unwrap().status.success()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs SeaweedFS: tests/services bucket::services::seaweedfs"]
    async fn s3_holds_offloaded_events_and_backups() {
        let server = SeaweedFs::start().await;
        let endpoint = format!("http://127.0.0.1:{}", server.process.port);
        wait_until("the bucket to be created", WAIT_TIMEOUT, async || {
            sleep(Duration::from_millis(200)).await;
            put(&format!("{endpoint}/history")).then_some(())
        })
        .await;

        let service = Service { url: "s3://history/a/b", endpoint, key: SeaweedFs::KEY, secret: SeaweedFs::SECRET };
        service.rejects_a_wrong_secret().await;
        service.brings_back_a_lost_node().await;
    }
}

mod azurite {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use kubemq_tests::rest::Rest;
    use ring::hmac;

    use super::Service;
    use crate::servers::clouds::Emulator;

    /// Returns the query of an account SAS that may create containers.
    fn signature() -> String {
        let text = format!("{}\nc\nb\nc\n\n2099-01-01\n\n\n2019-12-12\n", Emulator::AZURE_ACCOUNT);
        let key = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(Emulator::AZURE_KEY).unwrap());
        let signature = STANDARD.encode(hmac::sign(&key, text.as_bytes())).replace('+', "%2B");

        format!("sp=c&ss=b&srt=c&se=2099-01-01&sv=2019-12-12&sig={signature}")
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs Azurite: tests/services bucket::services::azurite"]
    async fn azure_holds_offloaded_events_and_backups() {
        let server = Emulator::azure("blob").await;
        let address = format!("127.0.0.1:{}", server.port);
        let key = Emulator::AZURE_ACCOUNT;
        let endpoint = format!("http://{address}/{key}");

        let path = format!("/{key}/history?restype=container&{}", signature());
        let response = Rest::new(address).call("PUT", &path, &[], "").await;
        assert_eq!(response.status, 201, "{response:?}");

        let service = Service { url: "az://history", endpoint, key, secret: Emulator::AZURE_KEY };
        service.rejects_a_wrong_secret().await;
        service.brings_back_a_lost_node().await;
    }
}
