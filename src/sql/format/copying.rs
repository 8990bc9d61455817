//! Decides whether a query can copy from its source's keys or values.

use super::Part;
use crate::model::{Copying, Format, FormatKind, Source, SourceKind};

/// A format with a registry copies single columns. The others copy a key or a value as a whole.
pub(crate) fn can_copy(source: &Source, sink: &Source, part: Part, copying: &Copying) -> bool {
    let ((from, read), (to, _)) = (part.of(source), part.of(sink));
    if read.is_empty() || sink.matches_ksqldb() || from.name() != to.name() {
        return false;
    }
    let options = |it: &Format| (it.codec, it.is_unwrapped && it.kind() != FormatKind::Json);
    let is_whole = is_whole(source, sink, part, copying);
    match to.uses_registry() {
        true => is_whole || part == Part::Value,
        // Compaction needs the same bytes for every record of a row, and its columns identify it.
        false if (part, source.kind) == (Part::Key, SourceKind::Table) => false,
        false => is_whole && options(from) == options(to),
    }
}

/// Whether the sink has exactly the source's columns, in their order.
pub(super) fn is_whole(source: &Source, sink: &Source, part: Part, copying: &Copying) -> bool {
    let (read, written) = (part.of(source).1, part.of(sink).1);
    read.iter().map(|it| &it.sql_type).eq(written.iter().map(|it| &it.sql_type))
        && passed(source, part, copying).into_iter().eq((0..read.len()).map(Some))
}

/// For each of the sink's columns, the source's column that it passes on.
pub(super) fn passed(source: &Source, part: Part, copying: &Copying) -> Vec<Option<usize>> {
    match part {
        Part::Key => (0..source.keys.len()).map(Some).collect(),
        Part::Value => copying.values.clone(),
    }
}
