//! Conditions on records, for the console and `ottla consume`. This crate is internal.
//!
//! Invariants:
//! - A search reads a record only through its [`View`], so it cannot find what the view hides.
//! - No tree is built for a record, and the work is linear in the record's size.
//! - A verdict on a view with [`Content::Pending`] holds for whatever replaces that content.

mod condition;
pub mod json;
mod parse;
#[cfg(test)]
mod tests;
mod view;

use condition::Condition;
pub use condition::{Field, Operator, Part};
pub use parse::{Error, columns};
pub use view::{Content, HeaderTest, View, hex, integer};

/// The longest text to search for.
pub const TEXT_BYTES: usize = 1024;

/// What a record must meet. The default accepts every record.
#[derive(Debug, Default)]
pub struct Search {
    /// Text that the key, the value or a header must contain, with its case folded.
    text: Option<String>,
    /// A record must meet one condition of each clause.
    clauses: Vec<Vec<Condition>>,
}

impl Search {
    /// Selects the records that contain `text` in any case, and meet each of the `expressions`.
    pub fn new(text: Option<&str>, expressions: &[String]) -> Result<Self, Error> {
        if text.is_some_and(|text| text.len() > TEXT_BYTES) {
            return Err(Error::TooLong { what: "search text", limit_bytes: TEXT_BYTES });
        }
        let text = text.filter(|text| !text.is_empty()).map(fold_case);
        Ok(Self { text, clauses: parse::clauses(expressions)? })
    }

    /// Adds a condition of the console's single-filter parameters. It takes JSON as it is written,
    /// with its escapes, except in a string that the field's path selects.
    pub fn require_verbatim(&mut self, field: Field, operator: Operator, operand: &str) {
        self.clauses.push(vec![Condition::verbatim(field, operator, operand)]);
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.text.is_none() && self.clauses.is_empty()
    }

    /// The field of each condition.
    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.clauses.iter().flatten().map(|condition| &condition.field)
    }

    /// Whether the record matches. `None` if that depends on [`Content::Pending`].
    pub fn decide(&self, view: &dyn View) -> Option<bool> {
        let clauses = self.clauses.iter().map(|it| any(it.iter().map(|it| it.decide(view))));
        let verdicts = clauses.chain(self.text.iter().map(|text| find(view, text)));
        any(verdicts.map(not)).map(|has_failed| !has_failed)
    }
}

/// "Or" in three-valued logic.
fn any(verdicts: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for verdict in verdicts {
        match verdict {
            Some(true) => return verdict,
            Some(false) => {}
            None => result = None,
        }
    }
    result
}

fn not(verdict: Option<bool>) -> Option<bool> {
    verdict.map(|it| !it)
}

fn find(view: &dyn View, folded: &str) -> Option<bool> {
    let test = |text: &str| contains_folded(text, folded);
    let has = |content: Content<'_>| {
        content.contains(folded, test) || content.unescaped().is_some_and(|text| test(&text))
    };
    let in_header = &mut |name: &[u8], value: Option<&[u8]>| {
        has(Content::detect(name)) || value.map(Content::detect).is_some_and(has)
    };
    if view.any_header(in_header) {
        return Some(true);
    }
    any([View::key, View::value].into_iter().map(|part| match part(view) {
        Some(Content::Pending) => None,
        content => Some(content.is_some_and(has)),
    }))
}

/// Both mappings are needed to equate `ß`, `ẞ` and `ss`, or `σ` and `ς`.
fn fold_case(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_uppercase();
    }
    // The lower case of the Turkish `İ` keeps its dot as a second character.
    text.replace('İ', "i").to_lowercase().to_uppercase()
}

/// Folds overlapping windows, so that a large value is not copied.
fn contains_folded(text: &str, folded: &str) -> bool {
    const WINDOW_BYTES: usize = 64 << 10;
    // A character has at most four bytes, and folds to at least one.
    let overlap = 4 * folded.len();
    (0..text.len()).step_by(WINDOW_BYTES).any(|at| {
        let end = text.ceil_char_boundary(at + WINDOW_BYTES + overlap);
        fold_case(&text[text.floor_char_boundary(at)..end]).contains(folded)
    })
}
