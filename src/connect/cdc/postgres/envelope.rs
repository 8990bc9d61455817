//! Builds the records of PostgreSQL's changes and logical messages. No I/O.

use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, LazyLock},
};

use ottla_connect_api::{Data, Error, Field, Report, Schema, SchemaRef, Type, Value, headers};

use super::{
    arrivals::Arrivals,
    pgoutput::{OldRow, RowChange},
    position::Lsn,
    settings::Settings,
    table::{Mismatch, Row, Table},
};
use crate::{
    envelope::{
        self, Channel, Counts, Event, FORMAT_VERSION, Mark, Op, Output, source_fields,
        transaction_field,
    },
    pins::PinnedTables,
    values::{binary, binary_schema, named, optional, required},
};

static SOURCE: LazyLock<SchemaRef> = LazyLock::new(|| {
    let fields = vec![
        required("schema", Type::String),
        required("table", Type::String),
        optional("txId", Type::Int64),
        optional("lsn", Type::Int64),
        optional("xmin", Type::Int64),
        optional("origin", Type::String),
        optional("origin_lsn", Type::Int64),
    ];
    named(Type::Struct([source_fields(), fields].concat()), "connector.postgresql.Source").into()
});

/// The envelope of a table whose rows have the schema `row`.
pub(super) fn schema(name: String, row: SchemaRef) -> Schema {
    envelope::schema(name, row, SOURCE.clone())
}

fn messages(settings: &Settings) -> Channel {
    let prefix = optional("prefix", Type::String);
    let content = Field::new("content", binary_schema(settings.modes.binary).with_optional(true));
    let message = Type::Struct(vec![prefix.clone(), content]);
    let fields = vec![
        required("op", Type::String),
        optional("ts_ms", Type::Int64),
        Field::new("source", SOURCE.clone()),
        transaction_field(),
        Field::new("message", named(message, "connector.postgresql.Message")),
    ];
    let topic = format!("{}.message", settings.prefix);
    Channel::new(&topic, ("postgresql.MessageKey", prefix), ("postgresql.MessageValue", fields))
}

/// The transaction or snapshot whose rows are being emitted.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    id: Option<i64>,
    time_us: i64,
    is_snapshot: bool,
    pub origin: Option<(Value, Lsn)>,
    counts: Counts,
}

impl Transaction {
    pub(super) fn streamed(xid: u32, commit_time_us: i64) -> Self {
        Self { id: Some(xid.into()), time_us: commit_time_us, ..Self::default() }
    }

    pub(super) fn snapshot(id: i64, time_us: i64) -> Self {
        Self { id: Some(id), time_us, is_snapshot: true, ..Self::default() }
    }

    /// For a logical message outside a transaction.
    pub(super) fn none(now_ms: i64) -> Self {
        Self { time_us: now_ms.saturating_mul(1000), ..Self::default() }
    }
}

/// An event, or the operation and the error of a bad record.
type Outcome = Result<Event, (Op, Error)>;

/// Separates a bad record from the mismatches that another schema resolves.
fn outcome(op: Op, event: Result<Event, Mismatch>) -> Result<Outcome, Mismatch> {
    match event {
        Err(Mismatch::Inexact(error)) => Ok(Err((op, error))),
        event => event.map(Ok),
    }
}

/// An event without `before`.
fn of_new_row(op: Op, table: &Table, row: Row<'_>) -> Result<Outcome, Mismatch> {
    let event = table.key(row).and_then(|key| {
        let after = table.value(row)?;
        let mut own = table.exact_values(row, &after);
        if op != Op::Read {
            own.extend(table.unavailable_values(row));
        }
        Ok(Event { own, ..Event::new(op, key, Value::Null, after) })
    });
    outcome(op, event)
}

fn of_deleted_row(table: &Table, row: Row<'_>) -> Result<Outcome, Mismatch> {
    let event = |key| Ok(Event::new(Op::Delete, key, table.deleted_value(row)?, Value::Null));
    outcome(Op::Delete, table.key(row).and_then(event))
}

/// Collects the records of a batch.
pub(super) struct Emitter {
    pub output: Output,
    pub transaction: Transaction,
    /// The end of the previous transaction, for `source.sequence`.
    pub last_commit: Option<Lsn>,
    pub arrivals: Arrivals,
    pub pins: PinnedTables,
    /// Whether the stream runs ahead of the first complete snapshot.
    pub is_snapshot_pending: bool,
    settings: Arc<Settings>,
    /// The source block's `version`, `connector`, `name` and `db`.
    constants: [Value; 4],
    snapshot_mark: Value,
    /// The LSNs of the last `source.sequence`, which a snapshot or a `COPY` repeats.
    sequence: (Option<(Option<Lsn>, Lsn)>, Value),
    messages: Channel,
}

impl Deref for Emitter {
    type Target = Output;

    fn deref(&self) -> &Output {
        &self.output
    }
}

impl DerefMut for Emitter {
    fn deref_mut(&mut self) -> &mut Output {
        &mut self.output
    }
}

impl Emitter {
    pub(super) fn new(settings: Arc<Settings>, report: Report) -> Self {
        Self {
            output: Output::new(settings.common.clone(), "postgresql", report),
            transaction: Transaction::default(),
            last_commit: None,
            arrivals: Arrivals::default(),
            pins: PinnedTables::default(),
            is_snapshot_pending: false,
            constants: [FORMAT_VERSION, "postgresql", &settings.prefix, &settings.server.database]
                .map(Value::from),
            snapshot_mark: Mark::Middle.value(),
            sequence: (None, Value::Null),
            messages: messages(&settings),
            settings,
        }
    }

    /// Emits a snapshot's row.
    pub(super) fn read(&mut self, table: &Table, lsn: Lsn, row: Row<'_>) -> Result<(), Mismatch> {
        self.deliver(table, lsn, of_new_row(Op::Read, table, row)?);
        Ok(())
    }

    /// Emits all records of a change, or none.
    pub(super) fn change(
        &mut self,
        table: &Table,
        lsn: Lsn,
        change: &RowChange<'_>,
    ) -> Result<(), Mismatch> {
        fn old_row<'a>(old: &'a OldRow<'a>) -> Row<'a> {
            Row { is_key_only: !old.is_full, ..Row::full(&old.cells) }
        }
        let outcome = match change {
            RowChange::Insert(cells) => of_new_row(Op::Create, table, Row::full(cells))?,
            RowChange::Update(None, cells) => of_new_row(Op::Update, table, Row::full(cells))?,
            RowChange::Delete(old) => of_deleted_row(table, old_row(old))?,
            RowChange::Update(Some(old), cells) => {
                let (old, new) = (old_row(old), Row { previous: &old.cells, ..Row::full(cells) });
                return self.update(table, lsn, old, new);
            }
        };
        self.deliver(table, lsn, outcome);
        Ok(())
    }

    fn update(
        &mut self,
        table: &Table,
        lsn: Lsn,
        old: Row<'_>,
        new: Row<'_>,
    ) -> Result<(), Mismatch> {
        if table.is_moved(old, new) {
            let mut delete = of_deleted_row(table, old)?;
            let mut create = of_new_row(Op::Create, table, new)?;
            if let (Ok(delete), Ok(create)) = (&mut delete, &mut create) {
                Event::link(delete, create);
            }
            self.deliver(table, lsn, delete);
            self.deliver(table, lsn, create);
            return Ok(());
        }
        let mut update = of_new_row(Op::Update, table, new)?;
        if let Ok(event) = &mut update {
            match table.value(old) {
                Ok(before) => event.before = before,
                // An update that corrects a bad row must arrive, and its key identifies the row.
                Err(Mismatch::Inexact(_)) if !event.key.value.is_null() => {}
                Err(mismatch) => update = outcome(Op::Update, Err(mismatch))?,
            }
        }
        let is_unchanged = |event: &Event| {
            event.before == event.after && table.exact_values(old, &event.before) == event.own
        };
        if self.settings.skips_unchanged
            && !old.is_key_only
            && update.as_ref().is_ok_and(is_unchanged)
        {
            self.count_skipped("unchanged");
        } else {
            self.deliver(table, lsn, update);
        }
        Ok(())
    }

    fn deliver(&mut self, table: &Table, lsn: Lsn, outcome: Outcome) {
        match outcome {
            Ok(event) => self.emit(table, lsn, event),
            Err((op, error)) if table.is_emitted => self.reject(op, &table.id, lsn, error),
            Err(_) => {}
        }
    }

    pub(super) fn truncate(&mut self, table: &Table, lsn: Lsn) {
        self.emit(table, lsn, Event::new(Op::Truncate, Data::default(), Value::Null, Value::Null));
    }

    pub(super) fn message(&mut self, lsn: Lsn, prefix: &str, content: &[u8]) {
        if self.settings.message_prefixes.accepts(prefix) {
            let fields = vec![
                "m".into(),
                Value::Int64(self.now_ms),
                self.source(&["", ""].map(Value::from), lsn),
                self.transaction_block(&"LOGICAL_DECODING_MESSAGE".into(), lsn),
                Value::Struct(vec![
                    prefix.into(),
                    binary(content.into(), self.settings.modes.binary),
                ]),
            ];
            self.output.records.push(self.messages.record(prefix.into(), fields));
        }
    }

    pub(super) fn begin(&mut self, lsn: Lsn) {
        if self.has_transactions() {
            self.output.begin(self.transaction_id(lsn), self.transaction.time_us);
        }
    }

    pub(super) fn end(&mut self, lsn: Lsn) {
        if self.has_transactions() {
            let id = self.transaction_id(lsn);
            self.output.end(id, self.transaction.time_us, &mut self.transaction.counts);
        }
    }

    fn transaction_id(&self, lsn: Lsn) -> Value {
        Value::String(format!("{}:{}", self.transaction.id.unwrap_or_default(), lsn.0).into())
    }

    fn emit(&mut self, table: &Table, lsn: Lsn, mut event: Event) {
        if !table.is_emitted || self.skip(event.op, &table.id, lsn) {
            return;
        }
        let (source, block) =
            (self.source(&table.source_names, lsn), self.transaction_block(&table.id, lsn));
        let is_pending = self.is_snapshot_pending
            && !self.transaction.is_snapshot
            && self.settings.snapshot_tables.accepts(&table.id);
        event.own.extend(is_pending.then(headers::snapshot_pending));
        // The WAL has a move between partitions as a plain delete and insert.
        let may_be_move = event.op == Op::Delete && table.description.is_partitioned;
        event.own.extend(may_be_move.then(headers::partitioned));
        let has_key = table.key_names().next().is_some();
        self.repairs.handle_record(&table.id, &table.topic, has_key);
        self.output.push(&table.id, &table.topic, &table.envelope, event, source, block);
    }

    fn source(&mut self, names: &[Value; 2], lsn: Lsn) -> Value {
        let Transaction { id, time_us, is_snapshot, origin, .. } = &self.transaction;
        if self.sequence.0 != Some((self.last_commit, lsn)) {
            let text = match self.last_commit {
                Some(commit) => format!(r#"["{}","{}"]"#, commit.0, lsn.0),
                None => format!(r#"[null,"{}"]"#, lsn.0),
            };
            self.sequence = (Some((self.last_commit, lsn)), Value::String(text.into()));
        }
        let [version, connector, name, database] = self.constants.clone();
        let [schema, table] = names.clone();
        Value::Struct(vec![
            version,
            connector,
            name,
            Value::Int64(time_us / 1000),
            if *is_snapshot { self.snapshot_mark.clone() } else { Value::Null },
            database,
            self.sequence.1.clone(),
            Value::Int64(*time_us),
            Value::Int64(time_us.saturating_mul(1000)),
            schema,
            table,
            id.map_or(Value::Null, Value::Int64),
            Value::Int64(lsn.signed()),
            Value::Null,
            origin.as_ref().map_or(Value::Null, |(name, _)| name.clone()),
            origin.as_ref().map_or(Value::Null, |(_, lsn)| Value::Int64(lsn.signed())),
        ])
    }

    fn transaction_block(&mut self, collection: &Arc<str>, lsn: Lsn) -> Value {
        if !self.has_transactions() || self.transaction.is_snapshot || self.transaction.id.is_none()
        {
            return Value::Null;
        }
        let id = self.transaction_id(lsn);
        self.transaction.counts.block(id, collection)
    }
}
