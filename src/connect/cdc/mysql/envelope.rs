//! Builds the records of MySQL's changes. No I/O.

use std::sync::Arc;

use ottla_connect_api::{Data, Error, Report, SchemaRef, Type, Value, headers};

use super::{
    position::Coordinates,
    settings::Settings,
    table::{Image, Table},
};
use crate::{
    envelope::{Counts, Event, FORMAT_VERSION, Mark, Op, Output, source_fields},
    values::{named, optional, required},
};

/// Where a change comes from: the varying fields of the source block.
#[derive(Default)]
pub(super) struct Place {
    pub time_us: i64,
    pub mark: Value,
    pub server_id: u32,
    pub gtid: Value,
    pub at: Coordinates,
    pub row: u64,
    pub thread: Option<u32>,
    pub query: Value,
}

impl Place {
    pub(super) fn snapshot(mark: Mark, at: Coordinates, now_ms: i64) -> Self {
        Self { time_us: now_ms.saturating_mul(1000), mark: mark.value(), at, ..Self::default() }
    }
}

/// An event, and its error if it is a bad record.
type Outcome = (Event, Option<Error>);

/// An event without `before`.
fn of_new_row(op: Op, row: Image) -> Outcome {
    (Event::new(op, row.key, Value::Null, row.value), row.error)
}

/// A bad row can be deleted if its key identifies it.
fn of_deleted_row(row: Image) -> Outcome {
    let error = row.error.filter(|_| !row.has_exact_key);
    (Event::new(Op::Delete, row.key, row.value, Value::Null), error)
}

pub(super) struct Emitter {
    pub output: Output,
    pub settings: Arc<Settings>,
    pub source_schema: SchemaRef,
    pub place: Place,
    /// The ID and the counts of the open transaction, with transaction metadata.
    pub transaction: Option<(Value, Counts)>,
    /// Whether the stream runs ahead of the first complete snapshot.
    pub is_snapshot_pending: bool,
    /// The source block's `version`, `connector` and `name`.
    constants: [Value; 3],
}

impl Emitter {
    pub(super) fn new(settings: Arc<Settings>, report: Report) -> Self {
        let own = vec![
            optional("table", Type::String),
            required("server_id", Type::Int64),
            optional("gtid", Type::String),
            required("file", Type::String),
            required("pos", Type::Int64),
            required("row", Type::Int32),
            optional("thread", Type::Int64),
            optional("query", Type::String),
        ];
        let name = format!("connector.{}.Source", settings.connector);
        Self {
            output: Output::new(settings.common.clone(), settings.connector, report),
            source_schema: named(Type::Struct([source_fields(), own].concat()), &name).into(),
            place: Place::default(),
            transaction: None,
            is_snapshot_pending: false,
            constants: [FORMAT_VERSION, settings.connector, &settings.prefix].map(Value::from),
            settings,
        }
    }

    /// Emits a snapshot's row.
    pub(super) fn read(&mut self, table: &Table, row: Image) {
        self.deliver(table, of_new_row(Op::Read, row));
    }

    /// Emits the records of a change. A `TRUNCATE` has neither image.
    pub(super) fn change(&mut self, table: &Table, old: Option<Image>, new: Option<Image>) {
        let outcome = match (old, new) {
            (None, None) => {
                (Event::new(Op::Truncate, Data::default(), Value::Null, Value::Null), None)
            }
            (None, Some(new)) => of_new_row(Op::Create, new),
            (Some(old), None) => of_deleted_row(old),
            (Some(old), Some(new)) if old.key.value != new.key.value => {
                let (mut delete, mut create) = (of_deleted_row(old), of_new_row(Op::Create, new));
                if let ((delete, None), (create, None)) = (&mut delete, &mut create) {
                    Event::link(delete, create);
                }
                self.deliver(table, delete);
                create
            }
            (Some(old), Some(new)) if old.error.is_some() => {
                // An update that corrects a bad row must arrive, and its key identifies the row.
                let (event, error) = of_new_row(Op::Update, new);
                (event, error.or(old.error.filter(|_| !old.has_exact_key)))
            }
            (Some(old), Some(new))
                if self.settings.skips_unchanged
                    && new.error.is_none()
                    && old.value == new.value =>
            {
                return self.output.count_skipped("unchanged");
            }
            (Some(old), Some(new)) => {
                (Event::new(Op::Update, new.key, old.value, new.value), new.error)
            }
        };
        self.deliver(table, outcome);
    }

    fn deliver(&mut self, table: &Table, (mut event, error): Outcome) {
        if !table.is_emitted {
            return;
        } else if let Some(error) = error {
            return self.output.reject(event.op, &table.id, &self.place.at, error);
        } else if self.output.skip(event.op, &table.id, &self.place.at) {
            return;
        }
        if self.is_snapshot_pending
            && event.op != Op::Read
            && self.settings.snapshot_tables.accepts(&table.id)
        {
            event.own.push(headers::snapshot_pending());
        }
        let block = match &mut self.transaction {
            Some((id, counts)) => counts.block(id.clone(), &table.id),
            None => Value::Null,
        };
        let source = self.source(table.source_names.clone());
        self.output.repairs.handle_record(&table.id, &table.topic, table.has_key());
        self.output.push(&table.id, &table.topic, &table.envelope, event, source, block);
    }

    pub(super) fn source(&self, [database, table]: [Value; 2]) -> Value {
        let Place { time_us, mark, server_id, gtid, at, row, thread, query } = &self.place;
        let [version, connector, name] = self.constants.clone();
        Value::Struct(vec![
            version,
            connector,
            name,
            Value::Int64(time_us / 1000),
            mark.clone(),
            database,
            Value::Null,
            Value::Int64(*time_us),
            Value::Int64(time_us.saturating_mul(1000)),
            table,
            Value::Int64((*server_id).into()),
            gtid.clone(),
            Value::String(at.file.clone()),
            Value::Int64(at.position.cast_signed()),
            Value::Int32((*row).try_into().unwrap_or(i32::MAX)),
            thread.map_or(Value::Null, |thread| Value::Int64(thread.into())),
            query.clone(),
        ])
    }
}
