//! Tables that are named after their topics. No I/O.

use ottla_connect_api::{Error, Result};

use crate::{
    commit::TableWriter,
    spec::{Snapshot, TableMetadata},
};

/// The property with the topic for which a table was created. Of two topics with one derived name, the
/// table's creation therefore chooses one.
pub(super) const TOPIC_PROPERTY: &str = "ottla.created-for-topic";

const COLLISION: &str = "it belongs to another topic or has another writer's rows";

/// A capture's topic is `PREFIX.SCHEMA.TABLE`. As in `ottla connect mirror`, the result needs no quotes.
pub(super) fn table_name(namespace: &str, topic: &str) -> String {
    let table = topic.splitn(3, '.').last().unwrap_or(topic).to_ascii_lowercase();
    format!("{namespace}.{}", table.replace(|c: char| !c.is_ascii_alphanumeric(), "_"))
}

pub(super) fn collision(topic: &str) -> Error {
    Error::fatal(format!(
        "{COLLISION}, so it cannot receive the topic '{topic}'; choose a name with 'ottla connect \
         mirror --table TABLE=NAME', or with iceberg.tables and iceberg.table.NAME.ottla.topic"
    ))
}

/// No repair cures it.
pub(super) fn is_collision(error: &Error) -> bool {
    error.to_string().contains(COLLISION)
}

/// Fails unless the table has the rows of this topic, or is unused.
pub(super) fn check(writer: &TableWriter, table: &TableMetadata, topic: &str) -> Result<()> {
    let ledger = writer.ledger(table)?;
    let topics = &ledger.topics.partitions;
    let is_own = match table.properties.get(TOPIC_PROPERTY) {
        _ if !topics.is_empty() => topics.keys().all(|own| own == topic),
        Some(own) => own == topic && ledger.other_scope(&table.properties).is_none(),
        None => table.parent(writer.branch()).is_none_or(Snapshot::is_empty),
    };
    if is_own { Ok(()) } else { Err(collision(topic)) }
}
