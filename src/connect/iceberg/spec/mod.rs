//! Versions 2 and 3 of Iceberg's table format, without I/O.
//!
//! The reference is `format/spec.md` of Apache Iceberg.

mod avro;
mod data_file;
mod event;
mod literal;
mod manifest;
mod manifest_list;
mod metadata;
mod partition;
mod types;
mod update;

pub(crate) use self::{
    data_file::{Content, DataFile},
    event::Announcement,
    literal::Literal,
    manifest::{Entry, ManifestWriter, read_manifest},
    manifest_list::{ManifestFile, read_manifest_list, write_manifest_list},
    metadata::{MAIN, NAME_MAPPING, RefKind, Snapshot, SnapshotRef, TableMetadata},
    partition::{PartitionSpec, PartitionValues},
    types::{Field, MAX_DEPTH, Schema, Type, decimal_bytes},
    update::{Change, Update},
};

#[cfg(test)]
mod tests {
    //! The specification's examples, and round trips of metadata and manifests.

    use std::collections::BTreeMap;

    use serde_json::json;

    use super::{manifest::Status, partition::Transform, *};

    fn bytes(bytes: &[u8]) -> Literal {
        Literal::Bytes(bytes.into())
    }

    #[test]
    fn buckets_match_the_hashes_of_the_specification() {
        let uuid = uuid::Uuid::from_u128(0xf79c3e09_677c_4bbd_a479_3f349cb785e7);
        for (value, hash) in [
            (Literal::Int(34), 2_017_239_379),
            (Literal::Long(34), 2_017_239_379),
            (Literal::Decimal(1420), -500_754_589),
            (Literal::Int(17_486), -653_330_422),
            (Literal::Long(1_510_871_468_000_001), -1_207_196_810),
            (Literal::String("iceberg".into()), 1_210_000_089),
            (bytes(uuid.as_bytes()), 1_488_055_340),
            (bytes(&[0, 1, 2, 3]), -188_683_207),
        ] {
            let bucket = Transform::Bucket(i32::MAX as u32).apply(&value);
            assert_eq!(bucket, Ok(Some(Literal::Int(hash & i32::MAX))), "{value:?}");
        }
    }

    #[test]
    fn transforms_round_down() {
        use Literal::{Decimal, Int, Long};
        for (transform, value, result) in [
            (Transform::Truncate(10), Int(-1), Int(-10)),
            (Transform::Truncate(50), Decimal(1065), Decimal(1050)),
            (Transform::Truncate(2), Literal::String("äöü".into()), Literal::String("äö".into())),
            (Transform::Hour, Long(-1), Int(-1)),
            (Transform::Day, Long(-1), Int(-1)),
            (Transform::Month, Int(-32), Int(-2)),
            (Transform::Month, Int(17_486), Int(574)),
            (Transform::Year, Int(-366), Int(-2)),
            (Transform::Year, Long(i64::MAX), Int(294_247 - 1970)),
        ] {
            assert_eq!(transform.apply(&value), Ok(Some(result)), "{transform} {value:?}");
        }
        assert!(Transform::Truncate(10).apply(&Int(i32::MIN)).is_err());
        assert!(Transform::Hour.apply(&Long(i64::MAX)).is_err());
    }

    #[test]
    fn bounds_enclose_their_values() {
        let text = |text: &str| Literal::String(text.into());
        assert_eq!(text("abc").lower_bound(2), b"ab");
        assert_eq!(text("ab").upper_bound(2).unwrap(), b"ab");
        assert_eq!(text("a\u{10FFFF}c").upper_bound(2).unwrap(), b"b");
        assert_eq!(text("\u{D7FF}c").upper_bound(1).unwrap(), "\u{E000}".as_bytes());
        assert_eq!(bytes(&[1, 255, 0]).upper_bound(2).unwrap(), [2]);
        assert_eq!(bytes(&[255, 0]).upper_bound(1), None);
        assert!(Literal::Double(-1.0) < Literal::Double(-0.0));
        assert!(Literal::Double(-0.0) < Literal::Double(0.0));
        let kind = Type::Decimal { precision: 38, scale: 0 };
        for (number, length) in [(0, 1), (127, 1), (128, 2), (-128, 1), (-129, 2), (i128::MIN, 16)]
        {
            let bytes = Literal::Decimal(number).to_bytes();
            assert_eq!(bytes.len(), length);
            assert_eq!(Literal::from_bytes(&bytes, &kind), Some(Literal::Decimal(number)));
        }
        assert_eq!([2, 3, 9, 10, 18, 19, 38].map(decimal_bytes), [1, 2, 4, 5, 8, 9, 16]);
    }

    /// A table with an identity partition of each type, and a value of each.
    fn table_of_all_types() -> (TableMetadata, PartitionValues) {
        let columns = [
            (Type::Boolean, Literal::Boolean(true)),
            (Type::Int, Literal::Int(-1)),
            (Type::Long, Literal::Long(i64::MIN)),
            (Type::Float, Literal::Float(f32::NAN)),
            (Type::Double, Literal::Double(-0.0)),
            (Type::Decimal { precision: 20, scale: 2 }, Literal::Decimal(-5)),
            (Type::Date, Literal::Int(3)),
            (Type::Timestamptz, Literal::Long(4)),
            (Type::String, Literal::String("ü".into())),
            (Type::Uuid, bytes(&[7; 16])),
            (Type::Fixed(2), bytes(&[1, 2])),
            (Type::Binary, bytes(&[])),
        ];
        let names = Vec::from_iter((0..columns.len()).map(|index| format!("{index} é")));
        let fields =
            columns.iter().zip(&names).map(|(it, name)| Field::new(0, name, false, it.0.clone()));
        let mut schema = Schema::new(fields.collect());
        schema.assign_ids(0);
        let spec = PartitionSpec::parse(&names, &schema).unwrap();
        let table = TableMetadata::new("/t", &schema, &spec, &BTreeMap::new(), 0).unwrap();
        (table, columns.map(|(_, value)| Some(value)).into())
    }

    #[test]
    fn manifests_round_trip_and_damage_does_not_panic() {
        let (table, partition) = table_of_all_types();
        let snapshot = Snapshot { snapshot_id: 9, sequence_number: 5, ..Snapshot::default() };
        let file = DataFile {
            path: "/t/a".into(),
            record_count: 3,
            nan_counts: [(4, 1)].into(),
            upper_bounds: [(1, vec![1])].into(),
            split_offsets: vec![4],
            sort_order_id: Some(1),
            partition,
            ..DataFile::default()
        };
        let old = Entry {
            status: Status::Existing,
            snapshot_id: 1,
            sequence_number: 2,
            file_sequence_number: Some(3),
            file: DataFile { partition: vec![None; file.partition.len()], ..file.clone() },
        };
        let mut writer = ManifestWriter::new(&table, &snapshot, 0, false).unwrap();
        writer.add(&file).and(writer.keep(&old)).and(writer.remove(&old)).unwrap();
        let (manifest, contents) = writer.finish("/t/m".into()).unwrap();
        let read = |contents: &[u8]| {
            let mut entries = Vec::new();
            let push = |entry| {
                entries.push(entry);
                Ok(())
            };
            read_manifest(contents, &manifest, &table, push).map(|()| entries)
        };
        let (status, file_sequence_number) = (Status::Added, Some(5));
        let added =
            Entry { status, snapshot_id: 9, sequence_number: 5, file_sequence_number, file };
        assert_eq!(read(&contents), Ok(vec![added, old]));
        assert_eq!((manifest.min_sequence_number, manifest.deleted.rows), (2, 3));
        let list = write_manifest_list(&snapshot, std::slice::from_ref(&manifest)).unwrap();
        assert_eq!(read_manifest_list(&list), Ok(vec![manifest.clone()]));
        // The first use of apache-avro fixes its process-wide name validators, which ottla-schema must set.
        let named = r#"{"type": "fixed", "name": "f", "size": 1}"#;
        ottla_schema::format::Schema::parse(ottla_schema::format::Format::Avro, named, &[])
            .unwrap();
        assert_eq!(apache_avro::Reader::new(&list[..]).unwrap().map(Result::unwrap).count(), 1);
        for position in contents.len() - 60..contents.len() {
            assert!(read(&contents[..position]).is_err());
            let mut damaged = contents.clone();
            damaged[position] ^= 0x55;
            _ = read(&damaged);
        }
    }

    #[test]
    fn metadata_keeps_unknown_fields_and_rejects_other_versions() {
        let mut json = json!(table_of_all_types().0);
        json["future"] = json!({"a": [1]});
        json["schemas"][0]["fields"].as_array_mut().unwrap().push(json!({
        "id": 20, "name": "m", "required": true, "future": 1, "type": {
            "type": "map", "key-id": 21, "key": "string", "value-id": 22, "value-required": false,
            "value": {"type": "list", "element-id": 23, "element-required": true, "element": "time"},
        },
    }));
        let table = TableMetadata::parse(json.clone()).unwrap();
        assert_eq!((json!(table), table.schema().highest_id()), (json.clone(), 23));
        for version in [1, 4] {
            json["format-version"] = version.into();
            let error = TableMetadata::parse(json.clone()).unwrap_err().to_string();
            assert!(error.contains(&format!("format version {version}")), "{error}");
        }
    }

    #[test]
    fn partition_terms_are_checked() {
        let inner = Type::Struct(vec![Field::new(3, "at", true, Type::Timestamp)]);
        let schema = Schema::new(vec![
            Field::new(1, "id", true, Type::Long),
            Field::new(2, "e", true, inner),
        ]);
        let spec = PartitionSpec::parse(&["days(e.at)", "bucket(id, 16)", "id"], &schema).unwrap();
        let fields =
            spec.fields.iter().map(|it| format!("{} {} {}", it.source_id, it.name, it.transform));
        assert_eq!(
            Vec::from_iter(fields),
            ["3 e.at_day day", "1 id_bucket bucket[16]", "1 id identity"]
        );
        for term in ["day(id)", "bucket(id, 0)", "bucket(id)", "week(e.at)", "e", "other"] {
            assert!(PartitionSpec::parse(&[term], &schema).is_err(), "{term}");
        }
    }
}
