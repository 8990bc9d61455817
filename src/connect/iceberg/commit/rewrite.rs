//! The two ways to drop rows from a table: a copy of their files without them, or a delete file.

use ottla_connect_api::Result;
use ottla_core::base::run_blocking_inline;

use super::{TableWriter, WrittenFile, output::SingleFile};
use crate::{
    catalog::Table,
    rows::{FILE_PATH_ID, Format, Positions, ROW_ID, Reader, Stored, UPDATED_IN_ID, cells},
    spec::{DataFile, PartitionValues, TableMetadata},
};

/// Whether the table asks for commits without delete files. Iceberg's default for Spark does not count.
pub(crate) fn is_copy_on_write(table: &TableMetadata) -> Result<bool> {
    Ok(table.property::<String>("write.delete.mode")?.is_some_and(|it| it == "copy-on-write"))
}

/// Copies the files of one partition, in order and without the given rows, to one file. `None` if no
/// row remains.
pub(crate) async fn rewrite(
    writer: &TableWriter,
    table: &Table,
    format: &Format,
    inputs: &[(&Stored, &Positions)],
) -> Result<Option<WrittenFile>> {
    let (leaves, mut output) = (&format.leaves, SingleFile::new(format, writer));
    let numbers = Vec::from_iter(0..leaves.len());
    let (has_lineage, mut copy) = (leaves.iter().any(|it| it.id == ROW_ID), Vec::new());
    for (file, deleted) in inputs {
        if deleted.len() == file.rows {
            continue;
        }
        let mut reader = Reader::open(table, file, leaves, &numbers).await?;
        while let Some(rows) = reader.next(deleted).await? {
            run_blocking_inline(|| {
                for (position, row) in rows.iter() {
                    if has_lineage {
                        add_lineage(format, file, position, row, &mut copy);
                    }
                    output.push(if has_lineage { &copy } else { row });
                }
            });
            if output.is_full() {
                output.flush().await?;
            }
        }
    }
    let Some((first, _)) = inputs.first() else { return Ok(None) };
    output.finish(first.spec_id, &first.partition).await
}

/// Copies a row with the lineage that it has inherited from its file, which the new one cannot give.
fn add_lineage(format: &Format, file: &Stored, position: u64, row: &[u8], copy: &mut Vec<u8>) {
    copy.clear();
    for cell in cells(&format.leaves, row) {
        let leaf = &format.leaves[cell.leaf];
        let inherited = match (leaf.id, cell.value, file.first_row_id) {
            (ROW_ID, None, Some(first)) => first.saturating_add_unsigned(position),
            (UPDATED_IN_ID, None, Some(_)) => file.sequence_number,
            _ => {
                copy.extend_from_slice(cell.bytes);
                continue;
            }
        };
        leaf.push(cell.leaf, &inherited.to_le_bytes(), copy);
    }
}

/// Writes the delete file for the data file at `path`. `None` if no row is deleted.
///
/// Readers match the two by their spec and partition, and some only by the bounds of the path.
pub(crate) async fn write_deletes(
    writer: &TableWriter,
    format: &Format,
    (path, spec_id, partition): (&str, i32, &PartitionValues),
    deleted: &Positions,
) -> Result<Option<DataFile>> {
    let (mut output, mut row) = (SingleFile::new(format, writer), Vec::new());
    format.leaves[0].push(0, path.as_bytes(), &mut row);
    let (path_end, mut positions) = (row.len(), deleted.iter());
    loop {
        let is_full = run_blocking_inline(|| {
            positions.any(|position| {
                row.truncate(path_end);
                format.leaves[1].push(1, &position.to_le_bytes(), &mut row);
                output.push(&row);
                output.is_full()
            })
        });
        if !is_full {
            break;
        }
        output.flush().await?;
    }
    let Some(written) = output.finish(spec_id, partition).await? else { return Ok(None) };
    let mut file = DataFile { referenced_data_file: Some(path.into()), ..written.data };
    file.lower_bounds.insert(FILE_PATH_ID, path.into());
    file.upper_bounds.insert(FILE_PATH_ID, path.into());
    Ok(Some(file))
}
