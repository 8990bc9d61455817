//! Finds the attribute numbers of the columns that PostgreSQL's WAL names. No I/O.
//!
//! The WAL has a row's column names as they were, and the catalog has the numbers as they are. A
//! name alone does not connect the two, because a rename may have been undone in between.
//!
//! Invariant: a number is right, or it is 0.

/// What an attribute of the catalog was when a row that the slot still delivers was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cdc) enum State {
    /// It had its present name.
    Settled,
    /// It may have had another name, or may have been added after the row.
    Recent,
    /// It is dropped, or an open transaction may be dropping it. The row may have it or not.
    Uncertain,
    /// The publication omits it.
    Unlogged,
}

#[derive(Debug, Clone)]
pub(in crate::cdc) struct Attribute {
    pub name: String,
    pub number: u16,
    pub state: State,
}

/// Returns the `logged` columns and those that the row is known to lack, each with its number.
/// `attributes` are in the order of their numbers, without those that were dropped before the row.
pub(in crate::cdc) fn identify(logged: &[&str], attributes: &[Attribute]) -> Vec<(String, u16)> {
    let candidates = Vec::from_iter(attributes.iter().filter(|it| it.state != State::Unlogged));
    let is_recent = |at: &usize| candidates.get(*at).is_some_and(|it| it.state == State::Recent);
    let (mut columns, mut next) = (Vec::new(), Some(0));
    for &name in logged {
        let named = candidates.iter().position(|it| it.state == State::Settled && it.name == name);
        // No statement reorders columns, so the successor of a known column is the next attribute.
        let at = named.or(next.filter(is_recent));
        columns.push((name.to_owned(), at.map_or(0, |at| candidates[at].number)));
        next = at.map(|at| at + 1);
    }
    let is_complete = columns.iter().all(|(_, number)| *number != 0);
    for Attribute { name, number, state } in attributes {
        let is_absent = *state == State::Unlogged || is_complete && *state != State::Uncertain;
        if is_absent && columns.iter().all(|it| it.0 != *name && it.1 != *number) {
            columns.push((name.clone(), *number));
        }
    }
    if is_complete {
        columns.sort_by_key(|(_, number)| *number);
    }
    columns
}
