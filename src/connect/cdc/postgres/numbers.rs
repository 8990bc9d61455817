//! Finds the attribute numbers of the columns that PostgreSQL's WAL names. No I/O.
//!
//! The WAL has a row's column names as they were, and the catalog has the numbers as they are. A
//! name alone does not connect the two, because a rename may have been undone in between.
//!
//! Invariant: a number is right, or it is 0.

/// What an attribute of the catalog was when a row that the slot still delivers was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// It had its present name.
    Settled,
    /// It may have had another name, or may have been added after the row. The row may also lack
    /// it because it was generated, or because the publication had another column list.
    Recent,
    /// It is dropped, or an open transaction may be dropping it. The row may have it or not.
    Uncertain,
    /// It is a generated column that no publication can have.
    Unlogged,
}

#[derive(Debug, Clone)]
pub(super) struct Attribute {
    pub name: String,
    pub number: u16,
    pub state: State,
}

/// Returns the `logged` columns and those that the row is known to lack, each with its number.
/// The latter have their present names, so a name can occur twice.
/// `attributes` are in the order of their numbers, without those that were dropped before the row.
pub(super) fn identify(logged: &[&str], attributes: &[Attribute]) -> Vec<(String, u16)> {
    // No statement reorders columns, so each lies between its earliest and its latest place.
    let earliest = places(logged.iter(), attributes.iter());
    let latest = places(logged.iter().rev(), attributes.iter().rev());
    let column = |((name, first), last): ((&&str, u16), u16)| {
        ((*name).to_owned(), if first == last { first } else { 0 })
    };
    let mut columns =
        Vec::from_iter(logged.iter().zip(earliest).zip(latest.into_iter().rev()).map(column));
    let is_complete = columns.iter().all(|(_, number)| *number != 0);
    for Attribute { name, number, state } in attributes {
        let is_absent = matches!(state, State::Settled | State::Unlogged)
            || is_complete && *state == State::Recent;
        if is_absent && columns.iter().all(|it| it.1 != *number) {
            columns.push((name.clone(), *number));
        }
    }
    if is_complete {
        columns.sort_by_key(|(_, number)| *number);
    }
    columns
}

/// The number of the first attribute that each name can be after those before it, or 0.
fn places<'a>(
    names: impl Iterator<Item = &'a &'a str>,
    attributes: impl Iterator<Item = &'a Attribute> + Clone,
) -> Vec<u16> {
    let mut rest = attributes.clone();
    let place = |name: &&str| {
        let is_named = |it: &Attribute| it.state == State::Settled && it.name == *name;
        let is_settled = attributes.clone().any(is_named);
        let is_open = |it: &Attribute| matches!(it.state, State::Recent | State::Uncertain);
        rest.find(|it| if is_settled { is_named(it) } else { is_open(it) })
            .map_or(0, |it| it.number)
    };
    names.map(place).collect()
}
