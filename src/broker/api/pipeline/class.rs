//! Classifies a request before it is decoded, so that it holds little memory while it waits to start.

use bytes::Buf as _;
use kafka_protocol::messages::ApiKey;
use ottla_access::net::{Frame, RequestClass};
use ottla_core::protocol::{Key, generated};

/// A Metadata request that names at most this many topics is no listing. Producers and consumers
/// send those before their first record.
const FEW_TOPICS: i32 = 8;

pub(super) fn of(request: &Frame) -> RequestClass {
    match request.api_key().and_then(Key::from_code) {
        // A re-authentication has a deadline, which must not run while a long poll delays it.
        Some(Key::Codec(ApiKey::SaslHandshake)) => RequestClass::Barrier,
        // Their responses can be large, and all that a connection waits for would arrive together.
        Some(Key::Codec(ApiKey::JoinGroup | ApiKey::SyncGroup)) => RequestClass::Barrier,
        Some(Key::Codec(ApiKey::Metadata)) => match named_topics(&request.payload) {
            Some(0..=FEW_TOPICS) => RequestClass::Ordinary,
            _ => RequestClass::Listing,
        },
        Some(key) if LISTINGS.contains(&key.code()) => RequestClass::Listing,
        _ => RequestClass::Ordinary,
    }
}

const LISTINGS: [i16; 19] = [
    ApiKey::OffsetFetch as i16,
    ApiKey::DescribeGroups as i16,
    ApiKey::ListGroups as i16,
    ApiKey::DescribeAcls as i16,
    ApiKey::DescribeConfigs as i16,
    ApiKey::DescribeLogDirs as i16,
    ApiKey::DescribeDelegationToken as i16,
    ApiKey::ListPartitionReassignments as i16,
    ApiKey::DescribeClientQuotas as i16,
    ApiKey::DescribeUserScramCredentials as i16,
    ApiKey::DescribeProducers as i16,
    ApiKey::DescribeTransactions as i16,
    ApiKey::ListTransactions as i16,
    ApiKey::ConsumerGroupDescribe as i16,
    ApiKey::ListConfigResources as i16,
    ApiKey::DescribeTopicPartitions as i16,
    ApiKey::ShareGroupDescribe as i16,
    generated::ApiKey::StreamsGroupDescribe as i16,
    generated::ApiKey::DescribeShareGroupOffsets as i16,
];

/// The length of a Metadata request's topic list. `None` or negative if it requests all topics, and
/// `None` if the length is not in its usual place.
fn named_topics(request: &[u8]) -> Option<i32> {
    let version = request.get(2..4)?.get_i16();
    let client_id_bytes = usize::try_from(request.get(8..10)?.get_i16()).unwrap_or(0);
    let rest = request.get(10 + client_id_bytes..)?;
    if ApiKey::Metadata.request_header_version(version) >= 2 {
        // No tagged fields in the header, and a varint of one byte.
        let &[0, length @ 0..0x80, ..] = rest else { return None };
        return Some(i32::from(length) - 1);
    }
    let length = rest.get(..4)?.get_i32();
    (version > 0 || length > 0).then_some(length)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kafka_protocol::{
        messages::{MetadataRequest, RequestHeader, metadata_request::MetadataRequestTopic},
        protocol::Encodable as _,
    };
    use tokio::time::Instant;

    use super::*;

    fn metadata(version: i16, topics: Option<usize>) -> RequestClass {
        let mut payload = BytesMut::new();
        RequestHeader::default()
            .with_request_api_key(ApiKey::Metadata as i16)
            .with_request_api_version(version)
            .with_client_id(topics.map(|_| "client".into()))
            .encode(&mut payload, ApiKey::Metadata.request_header_version(version))
            .unwrap();
        let topics = topics.map(|count| vec![MetadataRequestTopic::default(); count]);
        MetadataRequest::default().with_topics(topics).encode(&mut payload, version).unwrap();
        of(&Frame { payload: payload.freeze(), received_at: Instant::now() })
    }

    #[test]
    fn metadata_is_a_listing_unless_it_names_few_topics() {
        for version in 1..=13 {
            for topics in [Some(0), Some(1), Some(8)] {
                assert_eq!(metadata(version, topics), RequestClass::Ordinary, "v{version}");
            }
            for topics in [None, Some(9), Some(127), Some(256)] {
                assert_eq!(metadata(version, topics), RequestClass::Listing, "v{version}");
            }
        }
        assert_eq!(metadata(0, Some(0)), RequestClass::Listing);
        assert_eq!(metadata(0, Some(1)), RequestClass::Ordinary);
    }
}
