mod kafka_tool;
#[expect(dead_code, reason = "tests/decode_memory.rs uses all of it")]
mod writer;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::{
    messages::{ApiKey, RequestHeader, ResponseHeader},
    protocol::Decodable,
};
use proptest::prelude::*;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::*;
use crate::protocol::api::{self, RequestBody, ResponseBody};
use writer::{
    Direction::{self, Request, Response},
    Writer, all_messages, damage, shape, write,
};

fn check(direction: Direction, key: Key, version: i16, bytes: &[u8]) -> Result<Walked, ShapeError> {
    match direction {
        Request => walk_request(key, version, bytes),
        Response => walk_response(key, version, bytes),
    }
}

/// Decodes with the codec; returns the message encoded anew and how many bytes were left.
fn codec(
    direction: Direction,
    key: Key,
    version: i16,
    bytes: &[u8],
) -> anyhow::Result<(BytesMut, usize)> {
    let mut bytes = Bytes::copy_from_slice(bytes);
    let mut out = BytesMut::new();
    match direction {
        Request => {
            RequestHeader::decode(&mut bytes, key.request_header_version(version))?;
            let body = RequestBody::decode(key, &mut bytes, version)?;
            body.encode(&mut out, version)?;
        }
        Response => {
            ResponseHeader::decode(&mut bytes, key.response_header_version(version))?;
            let body = ResponseBody::decode(key, &mut bytes, version)?;
            body.encode(&mut out, version)?;
        }
    }
    Ok((out, bytes.len()))
}

#[test]
fn the_table_covers_what_a_node_serves_and_the_codec_announces() {
    for (key, min, max) in api::served() {
        for version in min..=max {
            assert!(shape(Request, key).versions.contains(version), "{key:?} {version}");
            assert!(shape(Response, key).versions.contains(version), "{key:?} {version}");
        }
    }
    for api in ApiKey::iter() {
        let (key, versions) = (api.into(), api.valid_versions());
        for version in versions.min..=versions.max {
            // The crate announces this version but does not decode it.
            let is_decodable = (api, version) != (ApiKey::InitProducerId, 6);
            let is_covered = shape(Request, key).versions.contains(version);
            assert_eq!(is_covered, is_decodable, "{key:?} {version}");
            assert!(shape(Response, key).versions.contains(version), "{key:?} {version}");
        }
    }
}

#[test]
fn no_element_of_an_array_is_empty_on_the_wire() {
    fn least(kind: &Kind, version: i16, flexible: bool) -> usize {
        match kind {
            Kind::Struct(fields) => {
                for field in fields {
                    arrays(&field.kind, version, flexible);
                }
                let plain = fields.iter().filter(|field| field.tag.is_none());
                let present = plain.filter(|field| field.versions.contains(version));
                usize::from(flexible) + present.count()
            }
            _ => 1,
        }
    }
    fn arrays(kind: &Kind, version: i16, flexible: bool) {
        if let Kind::Array { element, .. } = kind {
            assert!(least(element, version, flexible) > 0);
        }
    }
    for (direction, key, version) in all_messages() {
        let message = shape(direction, key);
        for field in &message.fields {
            arrays(&field.kind, version, message.flexible.contains(version));
        }
    }
}

#[test]
fn a_million_element_message_is_estimated_near_its_size() {
    use kafka_protocol::messages::{fetch_request, metadata_request, produce_request};
    let element = |direction, key: ApiKey, name| {
        let field =
            shape(direction, key.into()).fields.iter().find(|field| field.name == name).unwrap();
        let Kind::Array { element_memory_bytes, .. } = field.kind else { panic!("{name}") };
        element_memory_bytes
    };
    for (estimate, actual) in [
        (
            element(Request, ApiKey::Produce, "TopicData"),
            size_of::<produce_request::TopicProduceData>(),
        ),
        (
            element(Request, ApiKey::Metadata, "Topics"),
            size_of::<metadata_request::MetadataRequestTopic>(),
        ),
        (element(Request, ApiKey::Fetch, "Topics"), size_of::<fetch_request::FetchTopic>()),
    ] {
        assert!(estimate >= actual && estimate <= actual * 2, "{estimate} for {actual}");
    }
}

#[test]
fn eight_bytes_cannot_ask_for_gigabytes() {
    let mut metadata = Vec::new();
    metadata.put_i16(3);
    metadata.put_i16(1);
    metadata.put_i32(0);
    metadata.put_i16(-1);
    for count in [i32::MAX, 50_000_000, 1, -2] {
        let mut request = metadata.clone();
        request.put_i32(count);
        assert!(check_request(ApiKey::Metadata, 1, &request).is_err(), "{count}");
    }
}

#[test]
fn more_than_a_million_elements_are_refused() {
    let mut request = Vec::new();
    request.put_i16(ApiKey::Metadata as i16);
    request.put_i16(1);
    request.put_i32(0);
    request.put_i16(-1);
    request.put_i32(MAX_ELEMENTS as i32 + 1);
    request.extend(std::iter::repeat_n(0, 2 * (MAX_ELEMENTS + 1)));
    let refused = check_request(ApiKey::Metadata, 1, &request);
    assert_eq!(refused, Err(ShapeError::Elements { field: "Topics" }));
}

#[test]
fn more_than_ten_thousand_tagged_fields_are_refused() {
    for (count, refused) in [(MAX_TAGGED_FIELDS, false), (MAX_TAGGED_FIELDS + 1, true)] {
        let mut writer = Writer::of_header(Request, ApiKey::ListPartitionReassignments.into(), 0);
        writer.out.pop();
        writer.uvarint(count);
        for tag in 0..count {
            writer.uvarint(tag);
            writer.uvarint(0);
        }
        writer.out.put_i32(0);
        writer.out.put_slice(&[0, 0]);
        let result = check_request(ApiKey::ListPartitionReassignments, 0, &writer.out);
        assert_eq!(result.is_err(), refused, "{result:?}");
    }
}

#[test]
fn what_follows_the_shape_is_what_the_codec_decodes_in_every_version() {
    for (direction, key, version) in all_messages() {
        for seed in 0..20 {
            let bytes = write(direction, key, version, seed);
            let context = format!("{direction:?} {key:?} {version} seed {seed}: {bytes:02x?}");
            let walked = check(direction, key, version, &bytes);
            assert_eq!(walked.map(|walked| walked.size_bytes), Ok(bytes.len()), "{context}");
            match codec(direction, key, version, &bytes) {
                Ok((encoded, left)) => {
                    assert_eq!(left, 0, "{context}");
                    let mut again = Writer::of_header(direction, key, version);
                    again.out.extend(encoded);
                    let walked = check(direction, key, version, &again.out);
                    let walked = walked.map(|walked| walked.size_bytes);
                    assert_eq!(walked, Ok(again.out.len()), "{context}");
                }
                Err(error) => panic!("{context}: {error:#}"),
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4096))]

    /// Bits are flipped, bytes cut, inserted and replaced by extreme numbers. Whatever still passes
    /// must not make the codec reserve more than was estimated; it would abort the test here.
    #[test]
    fn damaged_messages_never_hurt_the_codec(which in any::<prop::sample::Index>(), seed in any::<u64>()) {
        let messages: Vec<_> = all_messages().collect();
        let (direction, key, version) = *which.get(&messages);
        let mut bytes = write(direction, key, version, seed);
        let mut rng = SmallRng::seed_from_u64(!seed);
        for _ in 0..rng.random_range(1..4) {
            damage(&mut bytes, &mut rng);
        }
        if let Ok(walked) = check(direction, key, version, &bytes) {
            prop_assert!(walked.size_bytes <= bytes.len());
            let _ = codec(direction, key, version, &bytes);
        }
    }

    #[test]
    fn random_bytes_never_hurt_the_codec(
        which in any::<prop::sample::Index>(),
        bytes in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let messages: Vec<_> = all_messages().collect();
        let (direction, key, version) = *which.get(&messages);
        if check(direction, key, version, &bytes).is_ok() {
            let _ = codec(direction, key, version, &bytes);
        }
    }
}

#[test]
fn error_codes_are_found_in_every_version_of_every_served_api() {
    for (key, min, max) in api::served() {
        for version in min..=max {
            let mut found = 0;
            for seed in 0..32 {
                let bytes = write(Response, key, version, seed);
                error_codes(key, version, &bytes, &mut |_| found += 1).unwrap();
            }
            assert!(found > 0, "{key:?} {version}");
        }
    }
}
