//! The stored form of the security and link records, byte for byte.

use ottla_metadata::MetadataImage;

/// An ACL, a delegation token and a bootstrap superuser at metadata version 3. Do not edit them.
const PAIRS: [(&[u8], &[u8]); 3] = [
    (
        b"\x0b\x08\x02\x10\x04\x1a\x07orders.\x22\x0aUser:alice*\x01*0\x038\x02",
        b"\x82\x01\x20\x08\x02\x10\x04\x1a\x07orders.\x22\x0aUser:alice*\x01*0\x038\x02",
    ),
    (b"\x0did", b"\x92\x01\x22\x0a\x02id\x12\x06User:a\x1a\x06User:b\x22\x06User:c(\x010\x038\x02"),
    (b"\x0fadmin", b"\xa2\x01\x07\x0a\x05admin"),
];

#[test]
fn acls_tokens_and_superusers_keep_their_stored_form() {
    let image = MetadataImage::load(PAIRS).unwrap();
    let loaded = format!("{image:?}");
    for field in [
        "resource_type: Topic",
        "pattern_type: Prefixed",
        "operation: Read",
        "permission: Deny",
        r#"owner: "User:a", requester: "User:b", renewers: ["User:c"]"#,
        "issue_timestamp_ms: 1, max_timestamp_ms: 3, expiry_timestamp_ms: 2",
    ] {
        assert!(loaded.contains(field), "{field} is not in {loaded}");
    }
    let stored: Vec<_> = image.writes().collect();
    for (key, value) in PAIRS {
        assert!(
            stored.contains(&(key.to_vec(), Some(value.to_vec()))),
            "{key:?} is not in {stored:?}"
        );
    }
}

/// A topic with two partitions, the last link ID, a link, the topic's mirror state, and the link's
/// ownership of the ACL in [`PAIRS`], at metadata version 3. Do not edit them.
const LINK_PAIRS: [(&[u8], &[u8]); 9] = [
    (
        b"\x05\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07",
        b"2\x10\x0a\x03p.t\x12\x09\x11\x07\x00\x00\x00\x00\x00\x00\x00",
    ),
    (
        b"\x06\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00",
        b":\x12\x12\x09\x11\x07\x00\x00\x00\x00\x00\x00\x00\x1a\x01\x01\x40\x09Z\x00",
    ),
    (
        b"\x06\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x01",
        b":\x14\x08\x01\x12\x09\x11\x07\x00\x00\x00\x00\x00\x00\x00\x1a\x01\x01\x40\x09Z\x00",
    ),
    (b"\x10", b"\xb2\x01\x02\x08\x03"),
    (
        b"\x11\x00\x00\x00\x00\x00\x00\x00\x02",
        b"\xaa\x01L\x08\x02\x12\x3c\x0a\x02dr\x12\x03h:1\x1a\x06\x0a\x01k\x12\x01v\x22\x02t**\
          \x02tx2\x02g*:\x02gxB\x02p.H\x80\x10P\x01Z\x01s\x60dj\x03keyr\x06sealed\x18\x04\x22\
          \x04east0\x018\x05",
    ),
    (
        b"\x12\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07",
        b"\xba\x01\x21\x0a\x09\x11\x07\x00\x00\x00\x00\x00\x00\x00\x10\x02\x1a\x04east\x22\x01\
          t*\x09\x11\x08\x00\x00\x00\x00\x00\x00\x00",
    ),
    (
        b"\x13\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00",
        b"\xc2\x01\x15\x0a\x09\x11\x07\x00\x00\x00\x00\x00\x00\x00\x12\x08\x10\x01\x18\x038\
          \x02\x402",
    ),
    (
        b"\x13\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x01",
        b"\xc2\x01\x15\x0a\x09\x11\x07\x00\x00\x00\x00\x00\x00\x00\x12\x08\x08\x01\x20\x04\x28\
          \x3c0\x06",
    ),
    (
        b"\x14\x08\x02\x12\x20\x08\x02\x10\x04\x1a\x07orders.\x22\x0aUser:alice*\x01*0\x038\
          \x02",
        b"\xca\x01\x24\x08\x02\x12\x20\x08\x02\x10\x04\x1a\x07orders.\x22\x0aUser:alice*\x01*0\
          \x038\x02",
    ),
];

#[test]
fn links_and_mirrors_keep_their_stored_form() {
    let image = MetadataImage::load(PAIRS.into_iter().chain(LINK_PAIRS)).unwrap();
    let loaded = format!("{image:?}");
    for field in [
        r#"version: 4, spec: LinkSpec { name: "dr", bootstrap_servers: ["h:1"]"#,
        r#"topics: Filter { include: ["t*"], exclude: ["tx"] }"#,
        r#"groups: Filter { include: ["g*"], exclude: ["gx"] }, prefix: "p.""#,
        r#"sync_acls: true, schemas_topic: Some("s"), sync_interval_ms: 100"#,
        "is_paused: false, is_cut_over: true, created_ms: 5",
        r#"link: LinkId(2), source_cluster_id: "east", source_name: "t""#,
        "state: Promoting",
        "aborted_transactions: 6",
        "last_link_id: 3",
    ] {
        assert!(loaded.contains(field), "{field} is not in {loaded}");
    }
    let stored: Vec<_> = image.writes().collect();
    for (key, value) in LINK_PAIRS {
        assert!(
            stored.contains(&(key.to_vec(), Some(value.to_vec()))),
            "{key:?} is not in {stored:?}"
        );
    }
}
