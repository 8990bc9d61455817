//! The events in which Apache's and Tabular's Java sinks announce written files on a control topic.
//!
//! An event is two magic bytes, its Avro schema after a 16-bit length, and one record. The field
//! IDs are those of the classes in `org.apache.iceberg.connect.events`.

use std::borrow::Cow;

use ottla_connect_api::{Error, Result};
use serde_json::Value as Json;

use super::{
    DataFile, TableMetadata,
    avro::{Datum, read_record},
};

const MAGIC: &[u8] = &[0xC2, 0x01];
const DATA_WRITTEN: i32 = 1;
/// The namespace of the events of Tabular's sink before 0.6.17, whose own fields have no IDs.
const FORMER_NAMESPACE: &str = "io.tabular.iceberg.connect.events";
/// The ID that each of those fields has had since.
const FORMER_FIELDS: [(&str, i32); 8] = [
    ("type", 10_501),
    ("groupId", 10_503),
    ("payload", 10_504),
    ("tableName", 10_301),
    ("dataFiles", 10_302),
    ("deleteFiles", 10_304),
    ("namespace", 10_601),
    ("name", 10_603),
];

/// An event's schema, with an ID for each field.
fn numbered(schema: &[u8]) -> Cow<'_, [u8]> {
    // The JSON parser limits the depth.
    fn number(json: &mut Json) {
        if json["field-id"] == "-1" {
            let found = FORMER_FIELDS.iter().find(|(name, _)| json["name"] == *name);
            json["field-id"] = found.map_or(-1, |(_, id)| *id).into();
        }
        match json {
            Json::Array(items) => items.iter_mut().for_each(number),
            Json::Object(members) => members.values_mut().for_each(number),
            _ => {}
        }
    }
    let mut json: Json = serde_json::from_slice(schema).unwrap_or_default();
    if json["namespace"] != FORMER_NAMESPACE {
        return schema.into();
    }
    number(&mut json);
    json.to_string().into_bytes().into()
}

/// An event that announces data files.
pub(crate) struct Announcement<'a> {
    /// With its namespace.
    pub(crate) table_name: String,
    /// Older releases give none.
    table_uuid: Option<Vec<u8>>,
    payload: Datum<'a>,
}

impl<'a> Announcement<'a> {
    /// `None` for another kind of event, or one of another group.
    pub(crate) fn read(event: &'a [u8], group: &str) -> Result<Option<Self>> {
        let parts = event.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk);
        let parts = parts
            .and_then(|(length, rest)| rest.split_at_checked(u16::from_be_bytes(*length).into()));
        let (schema, record) =
            parts.ok_or_else(|| Error::fatal("it is not an event of an Iceberg sink"))?;
        let mut event = read_record(&numbered(schema), record)?;
        if event.required::<i32>(10_501)? != DATA_WRITTEN
            || event.required::<String>(10_503)? != group
        {
            return Ok(None);
        }
        let mut payload: Datum<'_> = event.required(10_504)?;
        let mut target: Datum<'_> = payload.required(10_301)?;
        let names = [target.list::<String>(10_601)?, vec![target.required(10_603)?]].concat();
        Ok(Some(Self {
            table_name: names.join("."),
            table_uuid: target.optional(10_604)?,
            payload,
        }))
    }

    /// Its files, if it is about this table.
    pub(crate) fn files(self, name: &str, table: &TableMetadata) -> Result<Vec<DataFile>> {
        let Self { table_name, table_uuid, mut payload } = self;
        let own_uuid = uuid::Uuid::try_parse(&table.table_uuid).unwrap_or_default();
        if !table_uuid.map_or_else(|| table_name == name, |uuid| uuid == own_uuid.as_bytes()) {
            return Ok(Vec::new());
        }
        if !payload.list::<Datum<'_>>(10_304)?.is_empty() {
            return Err(Error::fatal(
                "it has delete files, which only that sink can commit in order",
            ));
        }
        let read = |file: Datum<'_>| {
            // The event does not name the partition spec, but has its field IDs.
            let ids = file.field_ids(102);
            let mut specs = std::iter::once(table.spec()).chain(&table.partition_specs);
            let spec =
                specs.find(|spec| spec.fields.iter().map(|it| it.field_id).eq(ids.iter().copied()));
            let spec =
                spec.ok_or_else(|| Error::fatal("its files fit no partition spec of the table"))?;
            DataFile::read(file, spec.id, &table.partition_type(spec.id)?)
        };
        payload.list(10_302)?.into_iter().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        commit::tests::fixtures::schema,
        spec::{Literal, PartitionSpec},
    };

    /// The classes of Tabular's 0.6.19 have written both files, which announce the same data file.
    #[test]
    fn both_forms_of_tabulars_events_are_read() {
        let spec = PartitionSpec::parse(&["partition"], &schema()).unwrap();
        let table = TableMetadata::new("s3://b/t", &schema(), &spec, &[].into(), 0).unwrap();
        let events: [&[u8]; 2] = [
            include_bytes!("events/tabular-0.6.16.bin"),
            include_bytes!("events/tabular-0.6.19.bin"),
        ];
        for event in events {
            assert!(Announcement::read(event, "connect-c").unwrap().is_none());
            let files = |name| {
                let read = Announcement::read(event, "cg-control-c").unwrap().unwrap();
                read.files(name, &table).unwrap()
            };
            assert!(files("db.other").is_empty());
            let [file] = &files("db.t")[..] else { panic!("expected one file") };
            assert_eq!(
                (&*file.path, file.record_count, file.size),
                ("s3://b/t/data/a.parquet", 10, 100)
            );
            assert!(file.partition.iter().eq(&[Some(Literal::Long(3))]));
            assert_eq!(file.lower_bounds[&2], Literal::Long(5).to_bytes());
        }
    }
}
