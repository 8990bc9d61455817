//! The events in which Apache's Java sink announces written files on its control topic.
//!
//! An event is two magic bytes, its Avro schema after a 16-bit length, and one record. The field
//! IDs are those of the classes in `org.apache.iceberg.connect.events`.

use super::{
    DataFile, TableMetadata,
    avro::{Datum, read_record},
};
use crate::api::{Error, Result};

const MAGIC: &[u8] = &[0xC2, 0x01];
const DATA_WRITTEN: i32 = 1;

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
            parts.ok_or_else(|| Error::fatal("it is not an event of Apache's sink"))?;
        let mut event = read_record(schema, record)?;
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
            return Err(Error::fatal("it has delete files, and this sink only appends"));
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
