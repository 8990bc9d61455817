//! The key that `PARTITION BY` gives to a stream's record without a value.

use std::sync::Arc;

use super::{
    flow::{Content, Flow},
    names::references,
};
use crate::model::{Error, Projection, Result, Row, ast::Expr};

/// The key of a `PARTITION BY`.
#[derive(Debug)]
struct NewKey {
    from_row: Arc<dyn Projection>,
    from_key: FromKey,
}

impl Projection for NewKey {
    fn evaluate(&self, rows: &[&Row], errors: &mut Vec<Error>) -> Option<Vec<Row>> {
        self.from_row.evaluate(rows, errors)
    }

    fn for_tombstones(&self) -> Option<&dyn Projection> {
        Some(&self.from_key)
    }
}

/// Maps a record's key to its new key.
#[derive(Debug)]
struct FromKey {
    /// Whether each column of the new key is computed. The others are null.
    is_computed: Vec<bool>,
    computed: Arc<dyn Projection>,
    /// Of the rows that `computed` reads. They start with the key.
    width: usize,
}

impl Projection for FromKey {
    fn evaluate(&self, keys: &[&Row], errors: &mut Vec<Error>) -> Option<Vec<Row>> {
        let pad = |key: &&Row| {
            let mut row = Row::clone(key);
            row.resize_with(self.width, Default::default);
            row
        };
        let rows = Vec::from_iter(keys.iter().map(pad));
        let spread = |results: Row| {
            let mut results = results.into_iter();
            let column = |is_computed: &bool| is_computed.then(|| results.next()).flatten();
            self.is_computed.iter().map(column).map(Option::unwrap_or_default).collect()
        };
        let results = self.computed.evaluate(&Vec::from_iter(&rows), errors)?;
        Some(results.into_iter().map(spread).collect())
    }
}

/// Extends `from_row`, the compiled `new_key`, to tombstones. For them it computes the expressions
/// that read only constants and the first `keys` columns.
pub(super) fn keeping(
    from_row: Arc<dyn Projection>,
    flow: &Flow,
    keys: usize,
    new_key: &[Expr],
) -> Result<Arc<dyn Projection>> {
    let is_computable = |expr: &Expr| {
        let used = references([expr], &[]);
        let mut others = flow.slots.iter().skip(keys);
        !others.any(|slot| matches!(&slot.content, Content::Column(it) if used.contains(it)))
    };
    let is_computed = Vec::from_iter(new_key.iter().map(is_computable));
    let computed = Vec::from_iter(new_key.iter().filter(|expr| is_computable(expr)).cloned());
    let from_key =
        FromKey { is_computed, computed: flow.compile(&computed)?, width: flow.slots.len() };
    Ok(Arc::new(NewKey { from_row, from_key }))
}
