//! The three steps of a foreign-key join (KIP-213).
//!
//! [`Subscribe`] sends each left row to the task of its foreign key. There, [`Respond`] stores it and
//! joins it whenever either side changes. [`Resolve`] receives the results by the left key.
//!
//! When a row's foreign key changes, two tasks respond about it, in either order. So each change of a
//! left row has a version, and `Resolve` drops responses that are older than one it has applied. To
//! bound its state, it must also forget deleted rows. Both tasks therefore confirm a move, and
//! `Resolve` keeps a deleted row's version only while it has one confirmation without the other.

use std::sync::Arc;

use super::{
    join::{Matcher, Shape, Side, null_join_key},
    pipeline::{Batch, Context, Operator, is_null_key},
    state::{self, Counters, Pages, Prefix, Space, prefix_end},
    stateless::{Evaluated, is_same_key},
    table::Table,
};
use crate::{
    encoding::{self, Reader},
    model::{
        Error, Event, Projection, Result, Row, Store, Value,
        plan::{Join, StateId},
    },
};

/// What happened to a left row. The numbers are stored in repartition topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// The row is new, or its foreign key is unchanged.
    Upsert = 0,
    Delete = 1,
    MoveIn = 2,
    MoveOut = 3,
    MoveInFromNull = 4,
    MoveOutToNull = 5,
}

impl Action {
    const ALL: [Self; 6] = [
        Self::Upsert,
        Self::Delete,
        Self::MoveIn,
        Self::MoveOut,
        Self::MoveInFromNull,
        Self::MoveOutToNull,
    ];
}

/// It travels as the row of an event that is keyed by the foreign key.
struct Subscription {
    action: Action,
    version: i64,
    left_key: Row,
    left_row: Option<Row>,
}

impl Subscription {
    fn into_event(self, foreign_key: Row, timestamp_ms: i64) -> Event {
        let row = vec![
            Value::Integer(self.action as i32),
            Value::Bigint(self.version),
            Value::Struct(self.left_key),
            self.left_row.map_or(Value::Null, Value::Struct),
        ];
        Event { key: foreign_key, row: Some(row), timestamp_ms, ..Event::default() }
    }

    fn parse(row: Option<Row>) -> Result<Self> {
        let [Value::Integer(number), Value::Bigint(version), Value::Struct(left_key), left_row] =
            fields(row)?
        else {
            return Err(malformed());
        };
        let action = Action::ALL.into_iter().find(|action| *action as i32 == number);
        Ok(Self {
            action: action.ok_or_else(malformed)?,
            version,
            left_key,
            left_row: nested(left_row),
        })
    }
}

/// It travels as the row of an event that is keyed by the left key.
struct Response {
    version: i64,
    confirms_move: bool,
    /// If not, the response is only a confirmation.
    has_result: bool,
    row: Option<Row>,
}

impl Response {
    fn into_event(self, left_key: Row, timestamp_ms: i64) -> Event {
        let row = vec![
            Value::Bigint(self.version),
            Value::Boolean(self.confirms_move),
            Value::Boolean(self.has_result),
            self.row.map_or(Value::Null, Value::Struct),
        ];
        Event { key: left_key, row: Some(row), timestamp_ms, ..Event::default() }
    }

    fn parse(row: Option<Row>) -> Result<Self> {
        let [
            Value::Bigint(version),
            Value::Boolean(confirms_move),
            Value::Boolean(has_result),
            row,
        ] = fields(row)?
        else {
            return Err(malformed());
        };
        Ok(Self { version, confirms_move, has_result, row: nested(row) })
    }
}

fn fields(row: Option<Row>) -> Result<[Value; 4]> {
    row.unwrap_or_default().try_into().map_err(|_| malformed())
}

fn nested(value: Value) -> Option<Row> {
    if let Value::Struct(row) = value { Some(row) } else { None }
}

fn malformed() -> Error {
    Error::fatal(
        "a foreign-key join's repartition topic has a malformed record; \
         terminate the query and create it again",
    )
}

pub(super) struct Subscribe {
    foreign_key: Arc<dyn Projection>,
    /// The last version.
    counters: Counters<1>,
}

impl Subscribe {
    pub(super) const fn new(state: StateId, foreign_key: Arc<dyn Projection>) -> Self {
        Self { foreign_key, counters: Counters::new(state, [0]) }
    }
}

impl Operator for Subscribe {
    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()> {
        self.counters.load(context.store)?;
        let Some(mut keys) = Evaluated::new(&*self.foreign_key, &batch, context) else {
            return self.process_halves(batch, context);
        };
        for (cause, event) in batch {
            let (new_key, old_key) = keys.next(&event);
            context.cause = cause;
            self.counters.values[0] += 1;
            let [version] = self.counters.values;
            let mut send = |action, foreign_key, left_row| {
                let subscription =
                    Subscription { action, version, left_key: event.key.clone(), left_row };
                context.emit(subscription.into_event(foreign_key, event.timestamp_ms))
            };
            match (old_key, new_key) {
                (None, None) => {}
                (Some(old), None) => send(Action::Delete, old, None)?,
                (Some(old), Some(new)) if !is_same_key(Some(&old), Some(&new)) => {
                    let leave =
                        if is_null_key(&new) { Action::MoveOutToNull } else { Action::MoveOut };
                    let enter =
                        if is_null_key(&old) { Action::MoveInFromNull } else { Action::MoveIn };
                    send(leave, old, None)?;
                    send(enter, new, event.row)?;
                }
                (_, Some(new)) => send(Action::Upsert, new, event.row)?,
            }
        }
        Ok(())
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.counters.flush(context.store)
    }
}

pub(super) struct Respond {
    shape: Shape,
    table: Table,
    subscriptions: Prefix,
}

impl Respond {
    pub(super) const fn new(join: &Join) -> Self {
        Self {
            shape: Shape::of(join),
            table: Table::new(join.state, Space::RightRows),
            subscriptions: Prefix::new(join.state, Space::Subscriptions),
        }
    }

    /// The start of the keys of a foreign key's subscriptions.
    fn prefix(&self, foreign_key: &[Value]) -> Vec<u8> {
        let mut key = Vec::new();
        self.subscriptions.start(&mut key);
        encoding::write_key(foreign_key, &mut key);
        key
    }

    fn subscribe(&mut self, mut event: Event, context: &mut Context<'_>) -> Result<()> {
        let Subscription { action, version, left_key, left_row } =
            Subscription::parse(event.row.take())?;
        let (is_outer, is_null) = (self.shape.is_outer(Side::Left), is_null_key(&event.key));
        // For an inner join, a row with a null foreign key does not exist.
        let action = match (action, is_outer) {
            (_, false) if is_null => {
                if left_row.is_some() {
                    context.reject(null_join_key());
                }
                return Ok(());
            }
            (Action::MoveInFromNull, false) => Action::Upsert,
            (Action::MoveOutToNull, false) => Action::Delete,
            (action, _) => action,
        };
        let mut right = None;
        if !is_null {
            let mut key = self.prefix(&event.key);
            encoding::write_key(&left_key, &mut key);
            match &left_row {
                Some(row) => {
                    let value = state::value(|out| {
                        encoding::write_signed(version, out);
                        encoding::write_row(row, out);
                    });
                    context.store.put(&key, value)?;
                }
                None => context.store.delete(&key)?,
            }
            // Kafka Streams gives a left join's tombstone the left record's timestamp.
            if left_row.is_some() || !is_outer {
                right = self.table.get(&event, context.store)?;
            }
        }
        let right_ms = right.as_ref().map_or(i64::MIN, |right| right.timestamp_ms);
        let row = left_row
            .and_then(|left| self.shape.join(Side::Left, Some(left), right.map(|right| right.row)));
        if action == Action::Upsert && row.is_none() {
            return Ok(());
        }
        let response = Response {
            version,
            confirms_move: !matches!(action, Action::Upsert | Action::Delete),
            has_result: !matches!(action, Action::MoveOut | Action::MoveOutToNull),
            row,
        };
        context.emit(response.into_event(left_key, event.timestamp_ms.max(right_ms)))
    }

    fn update_right(&mut self, change: &Event, context: &mut Context<'_>) -> Result<()> {
        self.table.apply(change, context.store)?;
        let prefix = self.prefix(&change.key);
        let mut pages = Pages::new(prefix.clone(), prefix_end(&prefix));
        while let Some(page) = pages.next(context.store)? {
            for (key, value) in page {
                let left_key = Reader::new(key.get(prefix.len()..).unwrap_or_default()).row()?;
                let mut value = Reader::versioned(&value)?;
                let version = value.signed()?;
                let row = self.shape.join(Side::Left, Some(value.row()?), change.row.clone());
                let response = Response { version, confirms_move: false, has_result: true, row };
                context.emit(response.into_event(left_key, change.timestamp_ms))?;
            }
        }
        Ok(())
    }
}

impl Matcher for Respond {
    fn process(&mut self, side: Side, event: Event, context: &mut Context<'_>) -> Result<()> {
        match side {
            Side::Left => self.subscribe(event, context),
            Side::Right => self.update_right(&event, context),
        }
    }
}

/// What `Resolve` stores for a left key.
#[derive(Default)]
struct Resolved {
    version: i64,
    /// The versions of the moves that only one of their two tasks has confirmed.
    open_moves: Vec<i64>,
    row: Option<Row>,
}

impl Resolved {
    fn decode(value: &[u8]) -> Result<Self> {
        let mut reader = Reader::versioned(value)?;
        let version = reader.signed()?;
        let open_moves = (0..reader.signed()?).map(|_| reader.signed()).collect::<Result<_>>()?;
        let row = if reader.rest().is_empty() { None } else { Some(reader.row()?) };
        Ok(Self { version, open_moves, row })
    }

    fn save(&self, key: &[u8], store: &mut dyn Store) -> Result<()> {
        if self.row.is_none() && self.open_moves.is_empty() {
            return store.delete(key);
        }
        let value = state::value(|out| {
            encoding::write_signed(self.version, out);
            encoding::write_signed(self.open_moves.len() as i64, out);
            self.open_moves.iter().for_each(|version| encoding::write_signed(*version, out));
            self.row.iter().for_each(|row| encoding::write_row(row, out));
        });
        store.put(key, value)
    }
}

pub(super) struct Resolve {
    prefix: Prefix,
    key: Vec<u8>,
}

impl Resolve {
    pub(super) const fn new(state: StateId) -> Self {
        Self { prefix: Prefix::new(state, Space::Responses), key: Vec::new() }
    }
}

impl Operator for Resolve {
    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()> {
        for (cause, mut event) in batch {
            let response = Response::parse(event.row.take())?;
            self.prefix.start(&mut self.key);
            encoding::write_key(&event.key, &mut self.key);
            let stored = context.store.get(&self.key)?.map(|value| Resolved::decode(&value));
            let mut resolved = stored.transpose()?.unwrap_or_default();
            if response.confirms_move {
                match resolved.open_moves.iter().position(|version| *version == response.version) {
                    Some(index) => _ = resolved.open_moves.swap_remove(index),
                    None => resolved.open_moves.push(response.version),
                }
            }
            let is_applied = response.has_result && response.version >= resolved.version;
            if is_applied {
                resolved.version = response.version;
                event.old = std::mem::replace(&mut resolved.row, response.row);
            }
            if is_applied || response.confirms_move {
                resolved.save(&self.key, context.store)?;
            }
            if is_applied {
                context.cause = cause;
                context.emit(Event { row: resolved.row, ..event })?;
            }
        }
        Ok(())
    }
}
