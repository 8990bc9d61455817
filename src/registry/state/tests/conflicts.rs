//! Mirrored records that give one ID two schemas.

use super::*;
use crate::state::record::Key;

fn version(subject: &str, text: &str, deleted: bool) -> Entry {
    Key::schema(subject, 1).entry(&json!({ "id": 9000, "schema": text, "deleted": deleted }))
}

fn conflicting() -> Vec<Entry> {
    vec![version("zfirst", "\"float\"", false), version("asecond", "\"double\"", false)]
}

fn texts(registry: &Registry) -> Vec<&str> {
    registry.state.versions_of_id("", 9000).map(|found| &*found.schema.text).collect()
}

#[test]
fn the_first_schema_keeps_its_id() {
    let mut registry = Registry::load(conflicting());
    assert_eq!(texts(&registry), ["\"float\""; 2]);
    let guid = "bfc71a62-f38b-99d6-a936-90deeb4b3af6".parse().unwrap();
    assert_eq!(&*registry.state.versions_of_guid(guid).next().unwrap().schema.text, "\"double\"");
    let double = SchemaRequest::new(Format::Avro, "\"double\"");
    assert_eq!(registry.register("asecond", double), (2, 9001));

    let soft_deleted = [conflicting(), vec![version("zfirst", "\"float\"", true)]].concat();
    assert_eq!(texts(&Registry::load(soft_deleted)), ["\"float\""; 2]);
}

#[test]
fn deleting_the_first_version_does_not_hand_over_the_id() {
    for whole_subject in [false, true] {
        let mut registry = Registry::load(conflicting());
        for permanent in [false, true] {
            if whole_subject {
                registry.delete("zfirst", permanent).unwrap();
            } else {
                registry.delete_version("zfirst", 1, permanent).unwrap();
            }
            assert_eq!(texts(&registry), vec!["\"float\""; if permanent { 1 } else { 2 }]);
            assert_same(&registry.state, &registry.compacted().state);
        }
    }
}

#[test]
fn an_id_that_the_source_frees_names_its_remaining_schema() {
    let cleared = vec![
        Key::delete_subject("zfirst").entry(&json!({})),
        Key::ClearSubject { subject: Some("zfirst".into()) }.entry(&json!({})),
    ];
    for removal in [vec![Key::schema("zfirst", 1).tombstone()], cleared] {
        let registry = Registry::load([conflicting(), removal].concat());
        assert_eq!(texts(&registry), ["\"double\""]);
        assert_same(&registry.state, &registry.compacted().state);
    }
}
