//! The wire format of requests and responses, without their meaning.

pub(crate) mod codec;
pub(crate) mod messages;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use bytes::Bytes;

use self::codec::{DecodeError, Field, Format, Reader, Writer};
use self::messages::*;

/// Calls a macro with the supported APIs: name, key, versions, first flexible version, request and response.
macro_rules! with_apis {
    ($macro:ident) => {
        $macro! {
            Produce 0, 3..=12, 9, ProduceRequest ProduceResponse;
            Fetch 1, 4..=17, 12, FetchRequest FetchResponse;
            ListOffsets 2, 1..=9, 6, ListOffsetsRequest ListOffsetsResponse;
            Metadata 3, 0..=12, 9, MetadataRequest MetadataResponse;
            OffsetCommit 8, 1..=9, 8, OffsetCommitRequest OffsetCommitResponse;
            OffsetFetch 9, 1..=9, 6, OffsetFetchRequest OffsetFetchResponse;
            FindCoordinator 10, 0..=6, 3, FindCoordinatorRequest FindCoordinatorResponse;
            JoinGroup 11, 0..=9, 6, JoinGroupRequest JoinGroupResponse;
            Heartbeat 12, 0..=4, 4, HeartbeatRequest HeartbeatResponse;
            LeaveGroup 13, 0..=5, 4, LeaveGroupRequest LeaveGroupResponse;
            SyncGroup 14, 0..=5, 4, SyncGroupRequest SyncGroupResponse;
            DescribeGroups 15, 0..=5, 5, DescribeGroupsRequest DescribeGroupsResponse;
            ListGroups 16, 0..=5, 3, ListGroupsRequest ListGroupsResponse;
            SaslHandshake 17, 0..=1, i16::MAX, SaslHandshakeRequest SaslHandshakeResponse;
            ApiVersions 18, 0..=4, 3, ApiVersionsRequest ApiVersionsResponse;
            CreateTopics 19, 0..=7, 5, CreateTopicsRequest CreateTopicsResponse;
            DeleteTopics 20, 0..=6, 4, DeleteTopicsRequest DeleteTopicsResponse;
            DeleteRecords 21, 0..=2, 2, DeleteRecordsRequest DeleteRecordsResponse;
            InitProducerId 22, 0..=5, 2, InitProducerIdRequest InitProducerIdResponse;
            OffsetForLeaderEpoch 23, 2..=4, 4, OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse;
            AddPartitionsToTxn 24, 0..=3, 3, AddPartitionsToTxnRequest AddPartitionsToTxnResponse;
            AddOffsetsToTxn 25, 0..=3, 3, AddOffsetsToTxnRequest AddOffsetsToTxnResponse;
            EndTxn 26, 0..=5, 3, EndTxnRequest EndTxnResponse;
            TxnOffsetCommit 28, 0..=5, 3, TxnOffsetCommitRequest TxnOffsetCommitResponse;
            DescribeAcls 29, 0..=3, 2, DescribeAclsRequest DescribeAclsResponse;
            CreateAcls 30, 0..=3, 2, CreateAclsRequest CreateAclsResponse;
            DeleteAcls 31, 0..=3, 2, DeleteAclsRequest DeleteAclsResponse;
            DescribeConfigs 32, 1..=4, 4, DescribeConfigsRequest DescribeConfigsResponse;
            AlterConfigs 33, 0..=2, 2, AlterConfigsRequest AlterConfigsResponse;
            DescribeLogDirs 35, 0..=4, 2, DescribeLogDirsRequest DescribeLogDirsResponse;
            SaslAuthenticate 36, 0..=2, 2, SaslAuthenticateRequest SaslAuthenticateResponse;
            CreatePartitions 37, 0..=3, 2, CreatePartitionsRequest CreatePartitionsResponse;
            DeleteGroups 42, 0..=2, 2, DeleteGroupsRequest DeleteGroupsResponse;
            ElectLeaders 43, 0..=2, 2, ElectLeadersRequest ElectLeadersResponse;
            IncrementalAlterConfigs 44, 0..=1, 1, IncrementalAlterConfigsRequest IncrementalAlterConfigsResponse;
            AlterPartitionReassignments 45, 0..=0, 0,
                AlterPartitionReassignmentsRequest AlterPartitionReassignmentsResponse;
            ListPartitionReassignments 46, 0..=0, 0,
                ListPartitionReassignmentsRequest ListPartitionReassignmentsResponse;
            OffsetDelete 47, 0..=0, i16::MAX, OffsetDeleteRequest OffsetDeleteResponse;
            DescribeClientQuotas 48, 0..=1, 1, DescribeClientQuotasRequest DescribeClientQuotasResponse;
            AlterClientQuotas 49, 0..=1, 1, AlterClientQuotasRequest AlterClientQuotasResponse;
            DescribeUserScramCredentials 50, 0..=0, 0,
                DescribeUserScramCredentialsRequest DescribeUserScramCredentialsResponse;
            AlterUserScramCredentials 51, 0..=0, 0, AlterUserScramCredentialsRequest AlterUserScramCredentialsResponse;
            DescribeCluster 60, 0..=2, 0, DescribeClusterRequest DescribeClusterResponse;
            DescribeProducers 61, 0..=0, 0, DescribeProducersRequest DescribeProducersResponse;
            DescribeTransactions 65, 0..=0, 0, DescribeTransactionsRequest DescribeTransactionsResponse;
            ListTransactions 66, 0..=1, 0, ListTransactionsRequest ListTransactionsResponse;
            ConsumerGroupHeartbeat 68, 0..=1, 0, ConsumerGroupHeartbeatRequest ConsumerGroupHeartbeatResponse;
        }
    };
}

#[cfg(test)]
use with_apis;

macro_rules! declare_apis {
    ($($name:ident $key:literal, $versions:expr, $flexible:expr, $request:ident $response:ident;)*) => {
        /// A supported API. Its value is its key.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(clippy::enum_variant_names, reason = "`ApiVersions` is Kafka's name")]
        pub(crate) enum Api {
            $($name = $key,)*
        }

        /// The body of a request.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) enum Request {
            $($name($request),)*
        }

        impl Api {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            pub(crate) fn versions(self) -> RangeInclusive<i16> {
                match self { $(Self::$name => $versions,)* }
            }

            fn first_flexible_version(self) -> i16 {
                match self { $(Self::$name => $flexible,)* }
            }

            fn read(self, reader: &mut Reader) -> Result<Request, DecodeError> {
                match self { $(Self::$name => Field::read(reader).map(Request::$name),)* }
            }

            #[cfg(any(test, feature = "fuzzing"))]
            pub(crate) fn sample(self, random: &mut impl FnMut() -> u64, version: i16) -> Request {
                match self { $(Self::$name => Request::$name(Field::sample(random, version)),)* }
            }
        }

        #[cfg(any(test, feature = "fuzzing"))]
        impl Request {
            fn write(&self, writer: &mut Writer) {
                match self { $(Self::$name(request) => request.write(writer),)* }
            }
        }
    };
}

with_apis!(declare_apis);

impl Api {
    fn format(self, version: i16) -> Format {
        Format { version, is_flexible: version >= self.first_flexible_version() }
    }
}

/// The format of the fields that every version of a header has.
const HEADER_FORMAT: Format = Format { version: 0, is_flexible: false };

/// Why a frame is not a request that can be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("version {version} of the API with key {key} is not supported")]
    Unsupported { key: i16, version: i16, correlation_id: i32 },
}

/// What precedes the body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub api: Api,
    pub version: i16,
    pub(crate) correlation_id: i32,
    pub client_id: String,
}

/// Decodes a frame, without its length. Like Kafka, it ignores bytes after the last field.
pub(crate) fn decode(frame: Bytes) -> Result<(Header, Request), RequestError> {
    let mut reader = Reader::new(frame, HEADER_FORMAT);
    let key = i16::read(&mut reader)?;
    let version = i16::read(&mut reader)?;
    let correlation_id = i32::read(&mut reader)?;
    let Some(&api) = Api::ALL.iter().find(|api| **api as i16 == key && api.versions().contains(&version)) else {
        return Err(RequestError::Unsupported { key, version, correlation_id });
    };
    let client_id = Option::<String>::read(&mut reader)?.unwrap_or_default();
    reader.format = api.format(version);
    reader.skip_tagged_fields()?;
    Ok((Header { api, version, correlation_id, client_id }, api.read(&mut reader)?))
}

impl Header {
    /// Encodes the response to this request, without its length.
    pub(crate) fn encode_response(&self, response: &impl Field) -> Vec<Bytes> {
        let mut writer = Writer::new(self.api.format(self.version));
        self.correlation_id.write(&mut writer);
        // A client reads this response before it knows which versions the broker has.
        if self.api != Api::ApiVersions {
            writer.no_tagged_fields();
        }
        response.write(&mut writer);
        writer.finish()
    }

    /// Encodes a request, without its length, for tests and fuzzing.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn encode_request(&self, request: &Request) -> Vec<u8> {
        let mut writer = Writer::new(HEADER_FORMAT);
        (self.api as i16).write(&mut writer);
        self.version.write(&mut writer);
        self.correlation_id.write(&mut writer);
        self.client_id.write(&mut writer);
        writer.format = self.api.format(self.version);
        writer.no_tagged_fields();
        request.write(&mut writer);
        writer.finish().concat()
    }
}
