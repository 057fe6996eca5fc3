//! Connects `kubemq migrate kafka` to its source.

use kubemq_connectors::{Failure, Values};

pub use crate::inspector::{Commit, Commits, Extent, Group, Inspector, TopicConfig};

/// Checks that this build can connect.
///
/// # Errors
///
/// If it lacks the Kafka driver.
pub fn require_driver() -> Result<(), Failure> {
    if cfg!(feature = "kafka") { Ok(()) } else { Err(missing_driver()) }
}

fn missing_driver() -> Failure {
    Failure::permanent(
        "this build lacks the feature `kafka`, which the command and the nodes need to read from Kafka; install a \
         package, or build with `--features kafka`",
    )
}

/// Connects with the properties of a `messaging.kafka` source.
///
/// # Errors
///
/// If no broker responds, or the login fails.
#[cfg(feature = "kafka")]
pub async fn connect(values: Values) -> Result<Box<dyn Inspector>, Failure> {
    Ok(Box::new(Box::pin(crate::clients::kafka::inspector::KafkaInspector::connect(values)).await?))
}

/// Stands in for the connection in a build without the driver.
///
/// # Errors
///
/// Always.
#[cfg(not(feature = "kafka"))]
pub async fn connect(_: Values) -> Result<Box<dyn Inspector>, Failure> {
    Err(missing_driver())
}
