//! Tables whose rows are the partitions and offsets of records, for tests.

use std::{collections::BTreeMap, ops::Range, path::Path, sync::Arc};

use arrow_array::{ArrayRef, Int64Array, RecordBatch, cast::AsArray, types::Int64Type};
use bytes::Bytes;
use ottla_connect_api::{Result, Sandbox};
use ottla_core::base::TopicId;
use parquet::arrow::{ArrowWriter, arrow_reader::ParquetRecordBatchReader};

use crate::commit::{Source, TableWriter, WrittenFile};
use crate::{
    catalog::{Catalog, Table, TableName},
    spec::{DataFile, Entry, Field, Literal, MAIN, Schema, Type},
};

pub(crate) type Row = (i32, i64);

pub(crate) fn source(partition: i32) -> Source {
    Source { topic_id: TopicId(uuid::Uuid::from_u128(1)), partition }
}

pub(crate) fn schema() -> Schema {
    let field = |id, name| Field::new(id, name, true, Type::Long);
    Schema::new(vec![field(1, "partition"), field(2, "offset")])
}

pub(crate) fn properties(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

pub(crate) fn directory_catalog(root: &Path) -> Catalog {
    let sandbox = Sandbox { directories: vec![root.into()], ..Sandbox::default() };
    let warehouse = format!("file://{}/lake", root.display());
    Catalog::new(&properties(&[("warehouse", &warehouse)]), &sandbox).unwrap()
}

pub(crate) async fn create(catalog: &Catalog, name: &str, pairs: &[(&str, &str)]) -> Table {
    let name = TableName::parse(name).unwrap();
    catalog.create_namespace(&name).await.unwrap();
    catalog.create_table(&name, schema(), &[], properties(pairs)).await.unwrap()
}

/// A Parquet file with these field IDs and columns.
pub(crate) fn encode(columns: Vec<(i32, ArrayRef)>) -> Vec<u8> {
    let fields = columns.iter().map(|(id, column)| {
        let field = arrow_schema::Field::new(id.to_string(), column.data_type().clone(), true);
        field.with_metadata([("PARQUET:field_id".to_owned(), id.to_string())])
    });
    let arrow = Arc::new(arrow_schema::Schema::new(Vec::from_iter(fields)));
    let mut parquet = ArrowWriter::try_new(Vec::new(), arrow.clone(), None).unwrap();
    let columns = columns.into_iter().map(|it| it.1).collect();
    parquet.write(&RecordBatch::try_new(arrow, columns).unwrap()).unwrap();
    parquet.into_inner().unwrap()
}

/// Writes the records of one partition to a file.
pub(crate) async fn write(
    writer: &TableWriter,
    partition: i32,
    offsets: Range<i64>,
) -> Result<WrittenFile> {
    let partitions: ArrayRef =
        Arc::new(Int64Array::from_iter_values(offsets.clone().map(|_| partition.into())));
    let columns =
        vec![(1, partitions), (2, Arc::new(Int64Array::from_iter_values(offsets.clone())))];
    let mut file = writer.new_file(Some(writer.metadata().current_schema_id));
    file.write(&encode(columns)).await?;
    let data = DataFile {
        record_count: offsets.end - offsets.start,
        lower_bounds: [(2, Literal::Long(offsets.start).to_bytes())].into(),
        upper_bounds: [(2, Literal::Long(offsets.end - 1).to_bytes())].into(),
        ..DataFile::default()
    };
    file.finish(data).await
}

pub(crate) async fn append(
    writer: &TableWriter,
    partition: i32,
    offsets: Range<i64>,
) -> Result<()> {
    let next = [(source(partition), offsets.end.into())].into();
    writer.commit(vec![write(writer, partition, offsets).await?], &next).await
}

pub(crate) fn decode(file: Bytes) -> Vec<Row> {
    let batches = ParquetRecordBatchReader::try_new(file, 1 << 16).unwrap().map(Result::unwrap);
    let rows = batches.map(|batch| {
        let column =
            |index: usize| batch.column(index).as_primitive::<Int64Type>().values().to_vec();
        column(0).into_iter().map(|partition| partition as i32).zip(column(1))
    });
    rows.flatten().collect()
}

/// The data files of the table's latest snapshot.
pub(crate) async fn files(table: &mut Table) -> Vec<DataFile> {
    table.refresh().await.unwrap();
    let mut files = Vec::new();
    for manifest in table.manifests(table.metadata.head(MAIN).unwrap()).await.unwrap() {
        let push = |entry: Entry| {
            files.push(entry.file);
            Ok(())
        };
        table.scan(&manifest, push).await.unwrap();
    }
    files
}

/// Checks that partition `p` has exactly the offsets below `ends[p]`.
pub(crate) async fn assert_rows(table: &mut Table, ends: &[i64]) {
    let mut rows = Vec::new();
    for file in files(table).await {
        let own = decode(table.storage.read(&file.path).await.unwrap());
        let bound = |offset: Option<i64>| Literal::Long(offset.unwrap()).to_bytes();
        assert_eq!(file.lower_bounds[&2], bound(own.iter().map(|row| row.1).min()));
        assert_eq!(file.upper_bounds[&2], bound(own.iter().map(|row| row.1).max()));
        rows.extend(own);
    }
    rows.sort_unstable();
    let expected =
        (0..).zip(ends).flat_map(|(partition, end)| (0..*end).map(move |it| (partition, it)));
    assert!(rows.iter().copied().eq(expected), "{} rows for {ends:?}", rows.len());
    let total = &table.metadata.head(MAIN).unwrap().summary["total-records"];
    assert_eq!(*total, rows.len().to_string());
}
