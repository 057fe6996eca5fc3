//! Compares the codec with `kafka-protocol`, which is generated from Kafka's definitions.

use std::fmt::Debug;

use bytes::BytesMut;
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use kubemq_runtime::Random;

use super::codec::MAX_LIST_ITEMS;
use super::*;

const SAMPLES_PER_VERSION: u64 = 12;

/// Returns the `name: value` pairs of a message's scalar fields, without the wrapper types of either side.
fn scalar_fields(message: &impl Debug) -> Vec<(String, String)> {
    let text = format!("{message:?}");
    let pairs = text.split([',', '{', '}']).filter_map(|part| part.trim().split_once(": "));
    // The other crate has other types for these, so only their bytes are compared.
    let pairs =
        pairs.filter(|(name, value)| !["topic_id", "value_bits", "features"].contains(name) && *value != "Null");
    let pairs = pairs.filter(|(_, value)| !value.contains('[') && !value.is_empty());
    let unwrapped = |value: &str| value.rsplit('(').next().unwrap().trim_end_matches(')').to_owned();
    pairs.map(|(name, value)| (name.to_owned(), unwrapped(value))).collect()
}

/// Checks that the other crate reads `bytes` as the same values under the same names, and writes the same bytes.
fn assert_agrees<T: Decodable + Encodable + Debug>(ours: &impl Debug, bytes: Bytes, version: i16) {
    let mut rest = bytes.clone();
    let read = T::decode(&mut rest, version).unwrap_or_else(|error| panic!("v{version} {ours:?}: {error}"));
    assert!(rest.is_empty(), "v{version} {ours:?}");
    let mut written = BytesMut::new();
    read.encode(&mut written, version).unwrap();
    assert_eq!(written, bytes, "v{version} {ours:?}");
    let mut their_fields = scalar_fields(&read).into_iter();
    for field in scalar_fields(ours) {
        // A field that the version lacks has a default, which need not be theirs.
        let is_default = ["\"\"", "None", "-1", "0"].contains(&field.1.as_str());
        assert!(is_default || their_fields.any(|other| other == field), "v{version}: {field:?} is not in {read:?}");
    }
}

fn check_api<TheirRequest, TheirResponse, Response>(api: Api)
where
    TheirRequest: kafka_protocol::protocol::Request + Debug,
    TheirResponse: Decodable + Encodable + HeaderVersion + Debug,
    Response: Field + Debug,
{
    assert_eq!(TheirRequest::KEY, api as i16);
    // Kafka 4 no longer defines the oldest versions, so they have tests of their own.
    for version in api.versions().filter(|version| *version >= TheirRequest::VERSIONS.min) {
        for seed in 0..SAMPLES_PER_VERSION {
            let random = Random::from_seed(seed);
            let mut random = || random.below(u64::MAX);
            let header = Header { api, version, correlation_id: 7, client_id: "client".to_owned() };

            let request = api.sample(&mut random, version);
            let mut bytes = Bytes::from(header.encode_request(&request));
            assert_eq!(decode(bytes.clone()), Ok((header.clone(), request.clone())));
            let read = theirs::RequestHeader::decode(&mut bytes, TheirRequest::header_version(version)).unwrap();
            assert_eq!((read.correlation_id, read.client_id.as_deref()), (7, Some("client")));
            assert_agrees::<TheirRequest>(&request, bytes, version);

            let response = Response::sample(&mut random, version);
            let mut bytes = Bytes::from(header.encode_response(&response).concat());
            let read = theirs::ResponseHeader::decode(&mut bytes, TheirResponse::header_version(version)).unwrap();
            assert_eq!(read.correlation_id, 7);
            assert_agrees::<TheirResponse>(&response, bytes, version);
        }
    }
}

#[test]
fn every_version_of_every_message_agrees_with_kafkas_definition() {
    macro_rules! check_apis {
        ($($name:ident $key:literal, $versions:expr, $flexible:expr, $request:ident $response:ident;)*) => {
            $(check_api::<theirs::$request, theirs::$response, $response>(Api::$name);)*
        };
    }
    with_apis!(check_apis);
}

fn header(api: Api, version: i16) -> Header {
    Header { api, version, correlation_id: 1, client_id: String::new() }
}

#[test]
fn version_1_of_a_commit_has_a_timestamp_before_the_metadata() {
    let parts: [&[u8]; 4] = [
        // The key, the version, the correlation id and the client id.
        b"\0\x08\0\x01\0\0\0\x01\0\0",
        // The group, the generation and the member.
        b"\0\x01g\0\0\0\x03\0\x01m",
        // One topic with one partition.
        b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x02",
        // The offset, the timestamp and the metadata.
        b"\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x09\0\x01x",
    ];
    let partition = CommitPartition {
        partition_index: 2,
        committed_offset: 7,
        commit_timestamp: 9,
        committed_metadata: Some("x".to_owned()),
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        group_id: "g".to_owned(),
        generation_id_or_member_epoch: 3,
        member_id: "m".to_owned(),
        topics: vec![CommitTopic { name: "t".to_owned(), partitions: vec![partition] }],
        ..Default::default()
    };
    assert_eq!(decode(parts.concat().into()), Ok((header(Api::OffsetCommit, 1), Request::OffsetCommit(request))));
    let respond = |version| header(Api::OffsetCommit, version).encode_response(&OffsetCommitResponse::default());
    assert_eq!(respond(1), respond(2));
}

#[test]
fn version_0_of_an_acl_has_no_pattern_type() {
    let frame = b"\0\x1d\0\0\0\0\0\x01\0\0\x02\0\x01t\xff\xff\xff\xff\x04\x03";
    let filter = DescribeAclsRequest {
        resource_type_filter: 2,
        resource_name_filter: Some("t".to_owned()),
        operation: 4,
        permission_type: 3,
        ..Default::default()
    };

    assert_eq!(decode(Bytes::from_static(frame)), Ok((header(Api::DescribeAcls, 0), Request::DescribeAcls(filter))));
}

#[test]
fn a_cut_request_is_rejected() {
    let random = Random::from_seed(1);
    for &api in Api::ALL {
        for version in api.versions() {
            let bytes = header(api, version).encode_request(&api.sample(&mut || random.below(u64::MAX), version));
            for length in 0..bytes.len() {
                let cut = decode(Bytes::copy_from_slice(&bytes[..length]));
                assert_eq!(cut, Err(DecodeError::Truncated.into()), "{api:?} v{version} at {length}");
            }
        }
    }
}

#[test]
fn list_items_are_limited_across_the_request() {
    let request = |counts: [usize; 2]| {
        let topic = |count| OffsetFetchTopic { name: "t".to_owned(), partition_indexes: vec![0; count] };
        let request = OffsetFetchRequest { topics: Some(counts.map(topic).to_vec()), ..Default::default() };
        decode(header(Api::OffsetFetch, 5).encode_request(&Request::OffsetFetch(request)).into())
    };
    assert!(request([MAX_LIST_ITEMS / 2, MAX_LIST_ITEMS / 2 - 2]).is_ok());
    assert_eq!(request([MAX_LIST_ITEMS / 2, MAX_LIST_ITEMS / 2 - 1]), Err(DecodeError::TooManyItems.into()));
}

#[test]
fn unknown_tagged_fields_are_skipped() {
    let request = Request::Heartbeat(HeartbeatRequest { generation_id: 3, ..Default::default() });
    let mut bytes = header(Api::Heartbeat, 4).encode_request(&request);
    bytes.pop();
    bytes.extend([2, 9, 1, 0xff, 10, 0]);
    assert_eq!(decode(bytes.into()).unwrap().1, request);
}

#[test]
fn large_byte_strings_are_not_copied_into_a_response() {
    let assignment = Bytes::from(vec![1; 1 << 20]);
    let response = SyncGroupResponse { assignment: assignment.clone(), ..Default::default() };
    let pieces = header(Api::SyncGroup, 5).encode_response(&response);
    assert!(pieces.iter().any(|piece| piece.as_ptr() == assignment.as_ptr()));
    let read = theirs::SyncGroupResponse::decode(&mut Bytes::from(pieces.concat()).split_off(5), 5).unwrap();
    assert_eq!(read.assignment, assignment);
}
