//! Compares bindings from a queue to SQS and Pub/Sub with the providers' own clients, on the same emulators. Both sides
//! have one batch call of the same size in flight, and a new queue or topic, because a full one slows an emulator.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use kubemq_connectors::Batching;
use kubemq_runtime::Runtime;

use super::{BODY_BYTES, Plan, RowName, drain_rate, median_round, rate_row};

/// The emulators and the clients.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Clouds {
    /// URL of moto, such as http://127.0.0.1:5000
    #[arg(long, requires = "cloud_clients")]
    sqs: Option<String>,
    /// URL of a Pub/Sub emulator, such as http://127.0.0.1:8085
    #[arg(long, requires = "cloud_clients")]
    pubsub: Option<String>,
    /// Python interpreter with boto3 and google-cloud-pubsub
    #[arg(long, value_name = "PYTHON")]
    cloud_clients: Option<PathBuf>,
}

/// One emulated service, and the provider's client for it.
struct Service<'a> {
    python: &'a Path,
    name: &'a str,
    endpoint: &'a str,
    batch: usize,
}

impl Service<'_> {
    /// Creates a queue or topic, and returns how many messages per second the client sends to it.
    fn send(&self, destination: &str, messages: usize) -> anyhow::Result<f64> {
        let mut command = Command::new(self.python);
        command.args(["-c", include_str!("../../cloud_clients.py"), self.name, self.endpoint, destination]);
        command.args([messages, self.batch, BODY_BYTES].map(|number| number.to_string()));
        let output = command.env("AWS_EC2_METADATA_DISABLED", "true").output().context("could not start Python")?;
        ensure!(output.status.success(), "the client failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim().parse()?)
    }
}

/// Returns the rows of the results.
pub(super) async fn rows(plan: &Plan<'_>, clouds: &Clouds, runtime: &Runtime) -> anyhow::Result<String> {
    let (mut text, unique) = (String::new(), || format!("bench{}", runtime.clock.wall().0));
    let Some(python) = &clouds.cloud_clients else { return Ok(text) };
    if let Some(endpoint) = clouds.sqs.as_ref().filter(|_| plan.includes(RowName::Sqs)) {
        let service = Service { python, name: "sqs", endpoint, batch: 10 };
        // moto takes longer for each message that its queue holds. `drain_rate` fills a queue by the thousand.
        let messages = plan.systems.messages.div_ceil(100).next_multiple_of(1000);
        let round = async || {
            let name = unique();
            service.send(&name, 0)?;
            let queue = format!("{endpoint}/123456789012/{name}");
            let keys = [("region", "us-east-1"), ("aws_key", "key"), ("aws_secret_key", "secret")];
            let properties = [&keys[..], &[("endpoint", endpoint), ("queue", &queue)]].concat();
            let with = drain_rate(plan, "aws.sqs", &properties, "", messages, runtime).await?;
            let work = "queue → `aws.sqs` on moto, in order; without: boto3 with the same batches";
            Ok(rate_row(work, with, service.send(&unique(), messages)?))
        };
        text.push_str(&Box::pin(median_round(plan, round)).await?);
    }
    if let Some(endpoint) = clouds.pubsub.as_ref().filter(|_| plan.includes(RowName::Pubsub)) {
        let service = Service { python, name: "pubsub", endpoint, batch: Batching::WAITING.max_messages };
        // The emulator keeps every message in memory.
        let messages = plan.systems.messages.div_ceil(2);
        let round = async || {
            let topic = unique();
            service.send(&topic, 0)?;
            let properties = [("project_id", "shop"), ("endpoint", endpoint), ("topic_id", &topic)];
            let with = drain_rate(plan, "gcp.pubsub", &properties, "", messages, runtime).await?;
            let work = "queue → `gcp.pubsub` on pstest, in order; without: google-cloud-pubsub with the same batches";
            Ok(rate_row(work, with, service.send(&unique(), messages)?))
        };
        text.push_str(&Box::pin(median_round(plan, round)).await?);
    }
    Ok(text)
}
