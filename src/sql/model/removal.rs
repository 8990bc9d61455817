//! The records with which a capture removes a table's rows without naming their keys.
//!
//! A repair is a snapshot between two markers, which every partition receives. So each partition is
//! repaired independently. A `TRUNCATE` is in only one partition.

use super::{Error, Event, MATCH_KSQLDB, Result, Source, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    /// Removes every row.
    Truncate,
    /// A `TRUNCATE` in a topic with several partitions. The rows are unknown until a later repair
    /// is complete.
    UnorderedTruncate,
    /// Starts the repair with this ID. It supersedes an unfinished one.
    Begin(i64),
    /// Removes the rows that precede the `Begin` with this ID.
    End(i64),
}

impl Removal {
    /// Its form in a task's input and in a repartition topic, where the numbers are stored. No
    /// change of a table has both a null key and an old row.
    pub(crate) fn to_event(self, timestamp_ms: i64) -> Event {
        let (number, id) = match self {
            Self::Truncate => (0, 0),
            Self::UnorderedTruncate => (1, 0),
            Self::Begin(id) => (2, id),
            Self::End(id) => (3, id),
        };
        let old = Some(vec![Value::Integer(number), Value::Bigint(id)]);
        Event { key: vec![Value::Null], old, timestamp_ms, ..Event::default() }
    }

    /// The inverse of [`to_event`](Self::to_event). `None` for any other event.
    pub(crate) fn of(event: &Event) -> Option<Self> {
        let ([Value::Integer(number), Value::Bigint(id)], [Value::Null]) =
            (event.old.as_deref()?, &event.key[..])
        else {
            return None;
        };
        match number {
            0 => Some(Self::Truncate),
            1 => Some(Self::UnorderedTruncate),
            2 => Some(Self::Begin(*id)),
            3 => Some(Self::End(*id)),
            _ => None,
        }
    }
}

/// The removed rows of one partition, for a reader that knows each row's offset.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RemovedRows {
    below: i64,
    /// The ID and the offset of the latest [`Removal::Begin`].
    repair: Option<(i64, i64)>,
    /// The offset of the latest [`Removal::UnorderedTruncate`].
    unordered: Option<i64>,
}

impl RemovedRows {
    /// Whether the row of the record at `offset` is removed.
    pub(crate) const fn contains(&self, offset: i64) -> bool {
        offset < self.below
    }

    /// The offset of the first record that is not removed.
    pub(crate) const fn end_offset(&self) -> i64 {
        self.below
    }

    /// Returns whether the record at `offset` may have removed rows.
    pub(crate) fn apply(&mut self, removal: Removal, offset: i64) -> bool {
        let before = self.below;
        match removal {
            Removal::Truncate => self.below = offset,
            Removal::UnorderedTruncate => self.unordered = Some(offset),
            Removal::Begin(id) => self.repair = Some((id, offset)),
            Removal::End(id) => {
                if let Some((_, start)) = self.repair.take_if(|(begun, _)| *begun == id) {
                    self.below = before.max(start);
                }
            }
        }
        self.below > before
    }

    /// Fails if the table's rows are unknown.
    pub(crate) fn check(&self, table: &Source, partition: i32) -> Result<()> {
        let Some(offset) = self.unordered.filter(|it| !self.contains(*it)) else { return Ok(()) };
        let Source { name, topic, .. } = table;
        Err(Error::fatal(format!(
            "the rows of table {name} are unknown, because the TRUNCATE at offset {offset} of \
             {topic}-{partition} has no order among the records of the other partitions, and no \
             complete repair follows it; wait if the capture reports a repair, or else give it \
             ottla.exact.copy=true and run 'ottla connect resync'; if the source table is dropped \
             or no longer captured, drop table {name}, or keep the truncated rows by creating it \
             again with {MATCH_KSQLDB}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::{Removal::*, *};

    #[test]
    fn only_a_truncate_or_a_complete_repair_removes_rows() {
        let cases: [(&[Removal], usize); 6] = [
            (&[Begin(1)], 0),
            (&[End(1)], 0),
            (&[Begin(1), End(1)], 1),
            (&[Begin(1), Begin(2), End(1)], 0),
            (&[Begin(1), Begin(2), End(2)], 2),
            (&[Begin(1), Truncate, End(1)], 2),
        ];
        for (removals, expected) in cases {
            let mut removed = RemovedRows::default();
            for (offset, removal) in (1..).zip(removals) {
                removed.apply(*removal, offset);
            }
            let count = (0..9).filter(|offset| removed.contains(*offset)).count();
            assert_eq!(count, expected, "{removals:?}");
        }
    }
}
