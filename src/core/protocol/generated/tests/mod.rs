//! The rejection of invalid messages. `shape::tests` compares valid ones with Kafka's classes.

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages as codec,
    protocol::{Decodable, Encodable},
};

use super::*;

fn encode(message: &impl Encodable, version: i16) -> Result<Bytes, String> {
    let mut out = BytesMut::new();
    message.encode(&mut out, version).map_err(|error| format!("{error:#}"))?;
    assert_eq!(message.compute_size(version).unwrap(), out.len());
    Ok(out.freeze())
}

#[test]
fn a_value_that_the_version_cannot_express_is_an_error_unless_it_is_ignorable() {
    let request = AddRaftVoterRequest::default().with_ack_when_committed(false);
    assert_eq!(encode(&request, 0).unwrap_err(), "version 0 has no ack_when_committed");
    assert_eq!(encode(&request, 2).unwrap_err(), "version 2 is not in 0..1");
    let all_topics = OffsetFetchRequest::default().with_topics(None);
    assert_eq!(encode(&all_topics, 1).unwrap_err(), "topics cannot be null in version 1");
    let long = DeleteGroupsRequest::default()
        .with_groups_names(vec![codec::GroupId("g".repeat(40_000).into())]);
    assert!(encode(&long, 1).unwrap_err().starts_with("a string is too long"));

    let plain = ApiVersionsRequest::default();
    assert_eq!(encode(&plain.clone().with_node_id(1), 4).unwrap(), encode(&plain, 4).unwrap());
}

#[test]
fn decoding_without_the_guard_rejects_lengths_that_the_bytes_do_not_cover() {
    let invalid: [&[u8]; 6] = [
        &[0xff, 0xff, 0xff, 0xff, 0x0f],
        &[0xff, 0xff, 0xff, 0xff, 0x7f],
        &[0, 0],
        &[2, 9, b'g'],
        &[2, 2, 0xff, 0],
        &[1, 1, 0, 9],
    ];
    for bytes in invalid {
        assert!(
            DeleteGroupsRequest::decode(&mut Bytes::from_static(bytes), 3).is_err(),
            "{bytes:?}"
        );
    }
}

#[test]
fn a_message_of_the_crate_is_encoded_in_a_newer_version_with_defaults() {
    let result = codec::delete_groups_response::DeletableGroupResult::default().with_error_code(69);
    let response = codec::DeleteGroupsResponse::default().with_results(vec![result]);
    let mut out = BytesMut::new();
    ResponseKind::encode_codec(&response.clone().into(), &mut out, 3).unwrap();
    let decoded = DeleteGroupsResponse::decode(&mut out.freeze(), 3).unwrap();
    assert_eq!((decoded.results[0].error_code, &decoded.results[0].error_message), (69, &None));
    assert_eq!(codec::DeleteGroupsResponse::from(decoded), response);
}
