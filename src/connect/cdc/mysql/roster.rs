//! The tables that the connector follows from a snapshot or from their creation, and the form of
//! their records' keys. No I/O.
//!
//! The binlog describes neither a table's former key nor when the table became visible, so each
//! offset has the roster. A stored format: Base64 of nine bytes for each table. Six start the
//! SHA-256 of its name, and three that of its key's description.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ring::digest::{SHA256, digest};

use crate::api::{Error, Field, Result, SourceOffset, Type};

const FIELD: &str = "ottla_tables";
pub(super) const MAX_TABLES: usize = 2000;
/// In place of a name, once a table was left out.
const OVERFLOW: [u8; 6] = [0; 6];
/// In place of a key's form.
const NO_RECORDS: [u8; 3] = [0; 3];

fn hash<const N: usize>(text: &str) -> [u8; N] {
    *digest(&SHA256, text.as_bytes()).as_ref().first_chunk().expect("a digest has 32 bytes")
}

/// A table, and the form of its keys.
#[derive(Clone, Copy)]
pub(super) struct KeyForm([u8; 6], [u8; 3]);

impl KeyForm {
    /// `lengths` are those of the key's columns. A wider integer or string keeps its values.
    pub(super) fn new(id: &str, key: &[Field], lengths: impl Iterator<Item = Option<u32>>) -> Self {
        let parts = key.iter().zip(lengths).map(|(Field { name, schema, .. }, length)| {
            let kind = match &schema.kind {
                Type::Int8 | Type::Int16 | Type::Int32 => Type::Int64.name(),
                other => other.name(),
            };
            let logical = schema.name.as_deref().unwrap_or_default();
            let digits = length.filter(|_| logical.contains("Time")).unwrap_or(0).to_string();
            format!("{name} {kind} {logical} {}", schema.parameters.get("scale").unwrap_or(&digits))
        });
        Self(hash(id), hash(&Vec::from_iter(parts).join(",")))
    }
}

pub(super) struct Roster(BTreeMap<[u8; 6], [u8; 3]>);

impl Roster {
    /// `visible` replaces a roster that the offset lacks.
    pub(super) fn new(offset: Option<&SourceOffset>, visible: &BTreeSet<String>) -> Result<Self> {
        let Some(stored) = offset.and_then(|it| it.get(FIELD)) else {
            let mut roster = Self(BTreeMap::new());
            visible.iter().for_each(|id| roster.add(id));
            return Ok(roster);
        };
        let entry = |bytes: &[u8]| Some((*bytes.first_chunk()?, bytes[6..].try_into().ok()?));
        let bytes = stored.as_str().and_then(|it| BASE64_STANDARD.decode(it).ok());
        bytes.and_then(|it| it.chunks(9).map(entry).collect()).map(Self).ok_or_else(|| {
            Error::fatal(format!("the offset's '{FIELD}' must be unchanged, or removed"))
        })
    }

    pub(super) fn add_to_offset(&self, offset: &mut SourceOffset) {
        let bytes = self.0.iter().flat_map(|(name, form)| name.iter().chain(form).copied());
        offset.insert(FIELD.to_owned(), BASE64_STANDARD.encode(Vec::from_iter(bytes)).into());
    }

    pub(super) fn add(&mut self, id: &str) {
        let name = hash(id);
        let fits = self.0.len() < MAX_TABLES && !self.0.contains_key(&OVERFLOW);
        if !self.0.contains_key(&name) {
            self.0.insert(if fits { name } else { OVERFLOW }, NO_RECORDS);
        }
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.0.remove(&hash::<6>(id));
    }

    /// `None` if the table may have been left out.
    pub(super) fn contains(&self, id: &str) -> Option<bool> {
        let is_listed = self.0.contains_key(&hash::<6>(id));
        (is_listed || !self.0.contains_key(&OVERFLOW)).then_some(is_listed)
    }

    /// Returns whether the table's earlier records had another form.
    pub(super) fn replace_key(&mut self, KeyForm(name, form): KeyForm) -> bool {
        let before = self.0.get_mut(&name).map(|stored| std::mem::replace(stored, form));
        before.is_some_and(|before| before != form && before != NO_RECORDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Schema;

    /// The fixture of the stored format. Later releases must read it.
    #[test]
    fn a_stored_roster_recognizes_its_table_and_key() {
        let offset = |text: &str| SourceOffset::from_iter([(FIELD.to_owned(), text.into())]);
        let mut roster = Roster::new(Some(&offset("ms5fIOjWQvOY")), &[].into()).unwrap();
        assert_eq!(["d.t", "d.u"].map(|id| roster.contains(id)), [Some(true), Some(false)]);
        let changes = [Type::Int32, Type::Int64, Type::String].map(|kind| {
            let field = Field::new("id", Schema::new(kind));
            roster.replace_key(KeyForm::new("d.t", &[field], [Some(5)].into_iter()))
        });
        assert_eq!(changes, [false, false, true]);
        assert!(Roster::new(Some(&offset("AAAA")), &[].into()).is_err());
    }

    #[test]
    fn a_table_beyond_the_limit_stays_unknown() {
        let ids = Vec::from_iter((0..=MAX_TABLES).map(|number| format!("{number:05}")));
        let mut roster = Roster::new(None, &ids.iter().cloned().collect()).unwrap();
        ids[1..9].iter().for_each(|id| roster.remove(id));
        roster.add(&ids[MAX_TABLES]);
        assert_eq!([0, MAX_TABLES].map(|at| roster.contains(&ids[at])), [Some(true), None]);
    }
}
