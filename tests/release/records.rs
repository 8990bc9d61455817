//! The stored form of the records that no fixture contains, because `ottla dev` has no authorizer.

use ottla::metadata::MetadataImage;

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
