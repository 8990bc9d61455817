//! Marks the changes that a repair takes out of the source's order. No I/O.
//!
//! A sink that enforces foreign keys between tables needs to know that a row may precede its parent.
//! `__ottla.snapshot.pending` cannot show that: it promises that a snapshot will send the row again, so
//! sinks skip an update that they cannot complete.

use ottla_connect_api::{Data, Header, Record, Schema, Type};

const HEADER: &str = "__ottla.reordered";

/// For a change that overtakes those of a withheld table.
pub(super) fn early() -> Header {
    header("early")
}

/// For a spooled change.
pub(super) fn late() -> Header {
    header("late")
}

/// Marks the last change of a complete spool, after which its table has caught up.
pub(super) fn mark_last<'a>(spool: impl DoubleEndedIterator<Item = &'a mut Record>) {
    // A sink may ignore tombstones.
    let last = spool.rev().find(|record| !record.value.value.is_null());
    let headers = last.into_iter().flat_map(|record| &mut record.headers);
    headers.filter(|it| &*it.name == HEADER).for_each(|it| *it = header("last"));
}

fn header(value: &str) -> Header {
    Header { name: HEADER.into(), data: Data::new(Schema::new(Type::String), value.into()) }
}
