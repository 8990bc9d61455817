//! What all joins share: the order in which they see their two sides, and the joined row.

use std::collections::VecDeque;

use super::pipeline::{Batch, Cause, Context, Operator, Pipeline, Sink};
use crate::model::{
    Error, Event, Rejected, Result, Row, Store, Value,
    plan::{Join, JoinKind},
};

/// It indexes arrays of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
}

impl Side {
    pub(super) const fn other(self) -> Self {
        match self {
            Self::Left => Self::Right,
            Self::Right => Self::Left,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    kind: JoinKind,
    left_width: usize,
    right_width: usize,
}

impl Shape {
    pub(super) const fn of(join: &Join) -> Self {
        Self { kind: join.kind, left_width: join.left_width, right_width: join.right_width }
    }

    /// Whether this side's rows appear in the result even without a match.
    pub(super) const fn is_outer(self, side: Side) -> bool {
        matches!(
            (self.kind, side),
            (JoinKind::Full, _) | (JoinKind::Left, Side::Left) | (JoinKind::Right, Side::Right)
        )
    }

    /// Joins a row of `side` to one of the other side, if this kind of join has a result for them.
    pub(super) fn join(self, side: Side, this: Option<Row>, other: Option<Row>) -> Option<Row> {
        let (left, right) = if side == Side::Left { (this, other) } else { (other, this) };
        let has_result = match (&left, &right) {
            (Some(_), Some(_)) => true,
            (Some(_), None) => self.is_outer(Side::Left),
            (None, Some(_)) => self.is_outer(Side::Right),
            (None, None) => false,
        };
        has_result.then(|| {
            let width = self.left_width + self.right_width;
            let mut row = left.unwrap_or_default();
            row.reserve_exact(width.saturating_sub(row.len()));
            row.resize(self.left_width, Value::Null);
            row.extend(right.unwrap_or_default());
            row.resize(width, Value::Null);
            row
        })
    }
}

pub(super) fn null_join_key() -> Error {
    Error::data("skipped a row because its join key is null; use an outer join to keep such rows")
}

/// A join's logic. It receives the events of both sides in the order of the task's input.
pub(super) trait Matcher: Send {
    fn process(&mut self, side: Side, event: Event, context: &mut Context<'_>) -> Result<()>;

    /// Follows the events of one input batch.
    fn end(&mut self, _store: &mut dyn Store) -> Result<()> {
        Ok(())
    }

    fn flush(&mut self, _store: &mut dyn Store) -> Result<()> {
        Ok(())
    }
}

/// Interleaves the two sides of a join by their sequence numbers.
///
/// It buffers the right side of one input batch. Plans are left-deep, so no operator on the right
/// side multiplies events.
pub(super) struct Merge<M> {
    right: Pipeline,
    buffered: VecDeque<(Cause, Event)>,
    matcher: M,
}

impl<M: Matcher> Merge<M> {
    pub(super) const fn new(right: Pipeline, matcher: M) -> Self {
        Self { right, buffered: VecDeque::new(), matcher }
    }

    fn process_right_before(&mut self, bound: usize, context: &mut Context<'_>) -> Result<()> {
        while self.buffered.front().is_some_and(|(cause, _)| cause.sequence < bound)
            && let Some((cause, event)) = self.buffered.pop_front()
        {
            context.cause = cause;
            self.matcher.process(Side::Right, event, context)?;
        }
        Ok(())
    }
}

impl<M: Matcher> Operator for Merge<M> {
    fn begin(&mut self, inputs: &mut [Batch], context: &mut Context<'_>) -> Result<()> {
        let mut buffer = Buffer { events: &mut self.buffered, log: context.sink };
        self.right.process(inputs, context.store, &mut buffer)
    }

    fn process(&mut self, batch: Batch, context: &mut Context<'_>) -> Result<()> {
        for (cause, event) in batch {
            self.process_right_before(cause.sequence, context)?;
            context.cause = cause;
            self.matcher.process(Side::Left, event, context)?;
        }
        Ok(())
    }

    fn end(&mut self, context: &mut Context<'_>) -> Result<()> {
        self.process_right_before(usize::MAX, context)?;
        self.matcher.end(context.store)
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Result<()> {
        let mut buffer = Buffer { events: &mut self.buffered, log: context.sink };
        self.right.flush(context.store, &mut buffer)?;
        self.end(context)?;
        self.matcher.flush(context.store)
    }
}

struct Buffer<'a> {
    events: &'a mut VecDeque<(Cause, Event)>,
    log: &'a mut dyn Sink,
}

impl Sink for Buffer<'_> {
    fn emit(&mut self, batch: Batch) -> Result<()> {
        self.events.extend(batch);
        Ok(())
    }

    fn reject(&mut self, rejected: Rejected) {
        self.log.reject(rejected);
    }

    fn count_late(&mut self) {
        self.log.count_late();
    }
}
