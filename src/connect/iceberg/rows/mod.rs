//! Rows as cells, and the Parquet files that hold them.
//!
//! Records and stored files both become cells of one schema, so the same code finds keys, encodes
//! files and compares rows. To read a snapshot, take its [`Listing`], and pass each file's
//! [`Deletes::positions`] to its [`Reader`].

mod buffer;
mod cells;
mod column;
mod deletes;
mod encoder;
mod key;
mod listing;
mod mapping;
mod options;
mod pages;
mod positions;
mod reader;

pub(super) use self::{
    buffer::{Cells, Pool},
    cells::{Leaf, cells, head, signed},
    deletes::{DeleteFile, Deletes, FILE_PATH_ID},
    encoder::{Encoder, Format, Formats, ROW_ID, UPDATED_IN_ID},
    key::Key,
    listing::{Listing, Stored},
    mapping::Projection,
    options::{FORMAT, WRITE_PROPERTIES, WriteOptions},
    positions::Positions,
    reader::Reader,
};

#[cfg(test)]
mod tests {
    //! Reads files that Arrow's writer has written, as another engine would.

    use std::sync::Arc;

    use arrow_array::{
        ArrayRef, Int32Array, ListArray, RecordBatch, StringArray, TimestampMillisecondArray,
        types::Int32Type,
    };
    use ottla_connect_api::Result;
    use parquet::{
        arrow::ArrowWriter,
        basic::Compression,
        file::properties::{WriterProperties, WriterVersion},
    };
    use serde_json::json;

    use super::*;
    use crate::{
        catalog::Table,
        commit::tests::fixtures::{create, directory_catalog},
        spec::{Field, Literal, NAME_MAPPING, PartitionSpec, Schema, Type},
    };

    /// Each row's position, and the levels and values of its cells in the order of their leaves.
    type Read = Vec<(u64, Vec<(u8, u8, Option<Literal>)>)>;

    fn describe(leaves: &[Leaf], row: &[u8]) -> Vec<(u8, u8, Option<Literal>)> {
        let mut all = Vec::from_iter(cells(leaves, row));
        all.sort_by_key(|cell| cell.leaf);
        let value = |cell: &cells::Cell<'_>| leaves[cell.leaf].literal(cell.value?);
        all.iter().map(|cell| (cell.bytes[2], cell.bytes[3], value(cell))).collect()
    }

    async fn store(table: &Table, name: &str, bytes: Vec<u8>, rows: u64) -> Stored {
        let (path, size) = (format!("{}/{name}", table.metadata.location), bytes.len() as u64);
        table.storage.write(&path, bytes.into()).await.unwrap();
        let (manifest, spec_id, partition, sequence_number, first_row_id) = Default::default();
        Stored {
            path,
            manifest,
            size,
            rows,
            spec_id,
            partition,
            sequence_number,
            first_row_id,
            is_parquet: true,
        }
    }

    async fn read(
        table: &Table,
        file: &Stored,
        schema: &Schema,
        skipped: &Positions,
    ) -> Result<Read> {
        let (leaves, mut all) = (Leaf::all(schema)?, Read::new());
        let mut reader =
            Reader::open(table, file, &leaves, &Vec::from_iter(0..leaves.len())).await?;
        while let Some(rows) = reader.next(skipped).await? {
            all.extend(rows.iter().map(|(position, row)| (position, describe(&leaves, row))));
        }
        Ok(all)
    }

    fn list(id: i32, name: &str, element: Field) -> Field {
        Field::new(id, name, false, Type::List(element.into()))
    }

    #[tokio::test]
    async fn an_imported_file_is_read_in_ranges_by_its_name_mapping() {
        const ROWS: i32 = 3000;
        let mapping = json!([
            {"field-id": 1, "names": ["id"]}, {"field-id": 2, "names": ["text"]},
            {"field-id": 3, "names": ["at"]},
            {"field-id": 4, "names": ["list"], "fields": [{"field-id": 5, "names": ["element"]}]},
        ]);
        let root = tempfile::tempdir().unwrap();
        let table = create(
            &directory_catalog(root.path()),
            "db.t",
            &[(NAME_MAPPING, &mapping.to_string())],
        )
        .await;
        // The column exceeds what is read ahead, and has one page that does so alone.
        let text = |id: i32| id.to_string().repeat(if id == 1500 { 300_000 } else { 200 });
        let items = |id: i32| (id % 4 > 0).then(|| Vec::from_iter((1..id % 4).map(Some)));
        let columns: [(&str, ArrayRef); 5] = [
            ("id", Arc::new(Int32Array::from_iter_values(0..ROWS))),
            ("unmapped", Arc::new(Int32Array::from_iter_values(0..ROWS))),
            ("text", Arc::new(StringArray::from_iter_values((0..ROWS).map(text)))),
            ("at", Arc::new(TimestampMillisecondArray::from_iter_values(0..ROWS.into()))),
            (
                "list",
                Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>((0..ROWS).map(items))),
            ),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let schema = Schema::new(vec![
            Field::new(1, "renamed", false, Type::Long),
            Field::new(2, "text", true, Type::String),
            Field::new(3, "at", true, Type::Timestamp),
            list(4, "list", Field::new(5, "element", true, Type::Long)),
            Field::new(6, "new", false, Type::Int),
        ]);
        let expected = (0..ROWS).filter(|id| *id != 7).map(|id| {
            let long = |number: i32| Some(Literal::Long(number.into()));
            let mut row = vec![
                (1, 0, long(id)),
                (0, 0, Some(Literal::String(text(id)))),
                (0, 0, long(id * 1000)),
            ];
            row.extend((id % 4 < 2).then_some((id as u8 % 4, 0, None)));
            row.extend((1..id % 4).map(|item| (2, u8::from(item > 1), long(item))));
            row.push((0, 0, None));
            (id as u64, row)
        });
        let (expected, mut skipped) = (Read::from_iter(expected), Positions::default());
        skipped.insert(7);
        for (version, compression) in [
            (WriterVersion::PARQUET_1_0, Compression::UNCOMPRESSED),
            (WriterVersion::PARQUET_2_0, Compression::UNCOMPRESSED),
            (WriterVersion::PARQUET_1_0, Compression::LZ4),
            (WriterVersion::PARQUET_2_0, Compression::LZ4_RAW),
        ] {
            let properties = (WriterProperties::builder().set_writer_version(version))
                .set_compression(compression)
                .set_write_batch_size(100)
                .set_data_page_row_count_limit(300)
                .set_max_row_group_row_count(Some(2000));
            let mut writer =
                ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties.build())).unwrap();
            writer.write(&batch).unwrap();
            let file = store(
                &table,
                &format!("{version:?}-{compression:?}"),
                writer.into_inner().unwrap(),
                ROWS as u64,
            )
            .await;
            assert!(file.size > 2 << 20 || compression != Compression::UNCOMPRESSED);
            assert!(read(&table, &file, &schema, &skipped).await.unwrap() == expected);

            let mut reader =
                Reader::open(&table, &file, &Leaf::all(&schema).unwrap(), &[0]).await.unwrap();
            reader.retain_groups(|_, bounds| bounds[0].as_ref().unwrap()[1] > Literal::Long(1999));
            assert_eq!(
                reader.next(&skipped).await.unwrap().unwrap().iter().next().unwrap().0,
                2000
            );
        }
    }

    #[tokio::test]
    async fn a_later_schema_gets_the_same_rows_from_a_file_and_from_memory_and_damage_does_not_panic()
     {
        let items = |is_required, members| {
            Schema::new(vec![list(
                1,
                "l",
                Field::new(2, "element", is_required, Type::Struct(members)),
            )])
        };
        let old = items(true, vec![Field::new(3, "a", true, Type::Int)]);
        let new = items(
            false,
            vec![
                list(4, "b", Field::new(5, "element", true, Type::Int)),
                Field::new(3, "a", false, Type::Long),
            ],
        );
        let item = |repeats, number: i32| [head(0, 2, repeats), number.to_le_bytes()].concat();
        let rows = [[item(0, 8), item(1, 9)].concat(), head(0, 1, 0).into(), head(0, 0, 0).into()];
        let long = |number| Some(Literal::Long(number));
        let expected = vec![
            (0, vec![(3, 0, None), (3, 1, None), (4, 0, long(8)), (4, 1, long(9))]),
            (1, vec![(1, 0, None); 2]),
            (2, vec![(0, 0, None); 2]),
        ];
        let format =
            Format::new(old, PartitionSpec::default(), WriteOptions::new([].into()).unwrap())
                .unwrap();
        let leaves = Leaf::all(&new).unwrap();
        let projection = Projection::new(&format.leaves, &leaves).unwrap();
        let projected = rows.iter().map(|row| describe(&leaves, &projection.apply(row).unwrap()));
        assert_eq!(Read::from_iter((0..).zip(projected)), expected);

        let mut encoder = Encoder::new(&format, &rows).unwrap();
        encoder.write(&format, &rows).and_then(|()| encoder.finish(&format)).unwrap();
        let (bytes, root, none) =
            (encoder.take_output(), tempfile::tempdir().unwrap(), Positions::default());
        let table = create(&directory_catalog(root.path()), "db.t", &[]).await;
        let file = store(&table, "file", bytes.clone(), 3).await;
        assert_eq!(read(&table, &file, &new, &none).await, Ok(expected));
        let mut failures = 0;
        for position in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[position] ^= 0x15;
            std::fs::write(&file.path, damaged).unwrap();
            failures += usize::from(read(&table, &file, &new, &none).await.is_err());
        }
        assert!(failures > 50);
    }

    #[test]
    fn only_a_column_with_repeated_values_gets_a_dictionary() {
        let schema = Schema::new(vec![
            Field::new(1, "unique", true, Type::Long),
            Field::new(2, "few", true, Type::Long),
        ]);
        let format =
            Format::new(schema, PartitionSpec::default(), WriteOptions::new([].into()).unwrap())
                .unwrap();
        let mut rows = [Vec::new()];
        for number in 0..5000_i64 {
            format.leaves[0].push(0, &number.to_le_bytes(), &mut rows[0]);
            format.leaves[1].push(1, &(number % 4000).to_le_bytes(), &mut rows[0]);
        }
        let mut encoder = Encoder::new(&format, &rows).unwrap();
        encoder.write(&format, &rows).and_then(|()| encoder.finish(&format)).unwrap();
        let file = bytes::Bytes::from(encoder.take_output());
        let footer =
            parquet::file::metadata::ParquetMetaDataReader::new().parse_and_finish(&file).unwrap();
        assert_eq!(
            [0, 1].map(|it| footer.row_group(0).column(it).dictionary_page_offset().is_some()),
            [false, true]
        );
    }
}
