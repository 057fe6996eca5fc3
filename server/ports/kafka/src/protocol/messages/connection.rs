//! The messages with which a client logs in and discovers the cluster.

use bytes::Bytes;

use super::OPERATIONS_OMITTED;
use crate::protocol::codec::{DecodeError, Field, Reader, Writer, structures};

structures! {
    ApiVersionsRequest { client_software_name: String [3..], client_software_version: String [3..] }
    ApiVersion { api_key: i16, min_version: i16, max_version: i16 }
    SupportedFeature { name: String, min_version: i16, max_version: i16 }
    FinalizedFeature { name: String, max_version_level: i16, min_version_level: i16 }

    SaslHandshakeRequest { mechanism: String }
    SaslHandshakeResponse { error_code: i16, mechanisms: Vec<String> }

    SaslAuthenticateRequest { auth_bytes: Bytes }
    SaslAuthenticateResponse {
        error_code: i16,
        error_message: Option<String>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1..],
    }

    MetadataRequest {
        topics: Option<Vec<MetadataRequestTopic>>,
        allow_auto_topic_creation: bool [4..] = true,
        include_cluster_authorized_operations: bool [8..=10],
        include_topic_authorized_operations: bool [8..],
    }
    MetadataRequestTopic { topic_id: u128 [10..], name: Option<String> }
    MetadataResponse {
        throttle_time_ms: i32 [3..],
        brokers: Vec<MetadataBroker>,
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..] = -1,
        topics: Vec<MetadataTopic>,
        cluster_authorized_operations: i32 [8..=10] = OPERATIONS_OMITTED,
    }
    MetadataBroker { node_id: i32, host: String, port: i32, rack: Option<String> [1..] }
    MetadataTopic {
        error_code: i16,
        name: Option<String>,
        topic_id: u128 [10..],
        is_internal: bool [1..],
        partitions: Vec<MetadataPartition>,
        topic_authorized_operations: i32 [8..] = OPERATIONS_OMITTED,
    }
    MetadataPartition {
        error_code: i16,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32 [7..] = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> [5..],
    }
}

/// The only message with tagged fields, which [`structures`] cannot declare.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApiVersionsResponse {
    pub(crate) error_code: i16,
    pub(crate) api_keys: Vec<ApiVersion>,
    pub(crate) features: Option<Features>,
}

/// The versions of Kafka's features that a broker can use, and those that its cluster does use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Features {
    pub(crate) supported: Vec<SupportedFeature>,
    /// Clients keep the finalized features with the highest epoch.
    pub(crate) finalized_epoch: i64,
    pub(crate) finalized: Vec<FinalizedFeature>,
}

impl Field for ApiVersionsResponse {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let response = Self { error_code: Field::read(reader)?, api_keys: Field::read(reader)?, features: None };
        if reader.format.version >= 1 {
            i32::read(reader)?;
        }

        reader.skip_tagged_fields()?;
        Ok(response)
    }

    fn write(&self, writer: &mut Writer) {
        self.error_code.write(writer);
        self.api_keys.write(writer);
        if writer.format.version >= 1 {
            let throttle_time_ms = 0_i32;
            throttle_time_ms.write(writer);
        }

        match &self.features {
            Some(features) if writer.format.is_flexible => {
                writer.tagged_field_count(3);
                writer.tagged_field(0, &features.supported);
                writer.tagged_field(1, &features.finalized_epoch);
                writer.tagged_field(2, &features.finalized);
            }
            _ => writer.no_tagged_fields(),
        }
    }

    #[cfg(any(test, feature = "fuzzing"))]
    fn sample(random: &mut impl FnMut() -> u64, version: i16) -> Self {
        let mut response = Self {
            error_code: Field::sample(random, version),
            api_keys: Field::sample(random, version),
            features: None,
        };

        if version >= 3 {
            response.features = Some(Features {
                supported: vec![Field::sample(random, version)],
                finalized_epoch: 0,
                finalized: vec![Field::sample(random, version)],
            });
        }
        response
    }
}
