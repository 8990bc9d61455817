//! Derives the partitions, offsets and timestamps that a scan needs from its filters.
//!
//! The bounds include every row that can pass, and DataFusion still applies the filters.

use std::ops::RangeInclusive;

use datafusion::{
    common::ScalarValue,
    logical_expr::{BinaryExpr, Expr, Operator},
};

/// The values of one column that can pass: sorted, disjoint ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Bounds(Vec<RangeInclusive<i64>>);

impl Bounds {
    pub(super) fn all() -> Self {
        Self(vec![RangeInclusive::new(i64::MIN, i64::MAX)])
    }

    pub(super) fn of(column: &str, filters: &[Expr]) -> Self {
        filters.iter().fold(Self::all(), |all, filter| all.and(&Self::of_one(column, filter)))
    }

    fn of_one(column: &str, filter: &Expr) -> Self {
        let is_column = |expr: &Expr| matches!(expr, Expr::Column(it) if it.name == column);
        let bounds = match filter {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
                Some(Self::of_one(column, left).and(&Self::of_one(column, right)))
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => Some(Self::union(
                [left, right].into_iter().flat_map(|it| Self::of_one(column, it).0),
            )),
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_column(left) => {
                Self::compared(*op, right)
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_column(right) => {
                op.swap().and_then(|op| Self::compared(op, left))
            }
            Expr::InList(list) if !list.negated && is_column(&list.expr) => {
                let values: Option<Vec<i64>> = list.list.iter().map(integer).collect();
                values.map(|values| Self::union(values.into_iter().map(|value| value..=value)))
            }
            // The optimizer has already replaced `BETWEEN` with two comparisons.
            _ => None,
        };
        bounds.unwrap_or_else(Self::all)
    }

    fn compared(op: Operator, other: &Expr) -> Option<Self> {
        let value = integer(other)?;
        Some(Self(vec![match op {
            Operator::Eq => value..=value,
            Operator::Lt => i64::MIN..=value.saturating_sub(1),
            Operator::LtEq => i64::MIN..=value,
            Operator::Gt => value.saturating_add(1)..=i64::MAX,
            Operator::GtEq => value..=i64::MAX,
            _ => return None,
        }]))
    }

    fn union(ranges: impl Iterator<Item = RangeInclusive<i64>>) -> Self {
        let mut ranges: Vec<_> = ranges.collect();
        ranges.sort_by_key(|range| *range.start());
        ranges.dedup_by(|next, kept| {
            let overlaps = next.start() <= kept.end();
            if overlaps {
                *kept = *kept.start()..=*kept.end().max(next.end());
            }
            overlaps
        });
        Self(ranges)
    }

    fn and(&self, other: &Self) -> Self {
        let (mut left, mut right) = (self.0.iter().peekable(), other.0.iter().peekable());
        let mut ranges = Vec::new();
        while let (Some(a), Some(b)) = (left.peek().copied(), right.peek().copied()) {
            ranges.push(*a.start().max(b.start())..=*a.end().min(b.end()));
            if a.end() < b.end() {
                left.next()
            } else {
                right.next()
            };
        }
        ranges.retain(|range| !range.is_empty());
        Self(ranges)
    }

    pub(super) fn contains(&self, value: i64) -> bool {
        let index = self.0.partition_point(|range| *range.end() < value);
        self.0.get(index).is_some_and(|range| range.contains(&value))
    }

    /// The least and the greatest value, unless no value can pass.
    pub(super) fn span(&self) -> Option<(i64, i64)> {
        Some((*self.0.first()?.start(), *self.0.last()?.end()))
    }
}

fn integer(expr: &Expr) -> Option<i64> {
    match expr.as_literal()? {
        ScalarValue::Int32(value) => value.map(i64::from),
        ScalarValue::Int64(value) => *value,
        _ => None,
    }
}
