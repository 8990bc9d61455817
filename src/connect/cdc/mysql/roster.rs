//! What the connector knows of each table: whether it follows the table from a snapshot or from its
//! creation, the form of its records' keys, whether it has records, and whether it is gone. No I/O.
//!
//! The binlog describes neither a table's former key nor when the table became visible, so each
//! offset has the roster. Two stored formats: `ottla_tables` is Base64 of nine bytes for each followed
//! table. Six start the SHA-256 of its name, and three that of its key's description.
//! `ottla_dropped` is a JSON array of the names that are gone.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ottla_connect_api::{Error, Field, Result, SourceOffset, Type};
use ring::digest::{SHA256, digest};

const FIELD: &str = "ottla_tables";
const DROPPED_FIELD: &str = "ottla_dropped";
pub(super) const MAX_TABLES: usize = 2000;
/// In place of a name, once a table was left out.
const OVERFLOW: [u8; 6] = [0; 6];
/// In place of a key's form.
const NO_RECORDS: [u8; 3] = [0; 3];

pub(super) fn hash<const N: usize>(text: &str) -> [u8; N] {
    *digest(&SHA256, text.as_bytes()).as_ref().first_chunk().expect("a digest has 32 bytes")
}

/// A table, and the form of its keys.
#[derive(Clone, Copy)]
pub(super) struct KeyForm {
    table: [u8; 6],
    form: [u8; 3],
    /// How release 0.4.0 stored the same form. It rounded a float, except in an exact copy.
    equivalent: [u8; 3],
}

impl KeyForm {
    /// `lengths` are those of the key's columns. A wider integer or string keeps its values.
    pub(super) fn new(
        id: &str,
        key: &[Field],
        lengths: impl Iterator<Item = Option<u32>> + Clone,
        is_exact_copy: bool,
    ) -> Self {
        let form = |float: &str| {
            let parts =
                key.iter().zip(lengths.clone()).map(|(Field { name, schema, .. }, length)| {
                    let kind = match &schema.kind {
                        Type::Int8 | Type::Int16 | Type::Int32 => Type::Int64.name(),
                        other => other.name(),
                    };
                    let prefix = if schema.kind == Type::Float32 { float } else { "" };
                    let logical = schema.name.as_deref().unwrap_or_default();
                    let digits =
                        length.filter(|_| logical.contains("Time")).unwrap_or(0).to_string();
                    let scale = schema.parameters.get("scale").unwrap_or(&digits);
                    format!("{name} {prefix}{kind} {logical} {scale}")
                });
            hash(&Vec::from_iter(parts).join(","))
        };
        let own = form("unrounded ");
        Self { table: hash(id), form: own, equivalent: if is_exact_copy { form("") } else { own } }
    }
}

/// The state of a table, or of a dropped column. The parts are independent, because the catalog is
/// ahead of the stream: a table can be gone at the offset, and exist again when the task starts.
#[derive(Default)]
struct Entry {
    /// Empty if only the offset's digest is known.
    name: String,
    /// The form of its keys, if the connector follows it.
    key: Option<[u8; 3]>,
    /// Whether it is captured, and may have records.
    is_filled: bool,
    /// Whether it had records, and no longer exists or is no longer captured.
    is_dropped: bool,
}

/// By the digests of the names.
pub(super) struct Roster(BTreeMap<[u8; 6], Entry>);

impl Roster {
    /// The `visible` tables may have records. They are also followed, if the offset has no roster.
    pub(super) fn new(offset: Option<&SourceOffset>, visible: &BTreeSet<String>) -> Result<Self> {
        let entry = |bytes: &[u8]| {
            let (name, form) = bytes.split_first_chunk()?;
            Some((*name, Entry { key: Some(form.try_into().ok()?), ..Entry::default() }))
        };
        let stored = offset.and_then(|it| it.get(FIELD));
        let bytes = stored.map_or(Some(Vec::new()), |it| BASE64_STANDARD.decode(it.as_str()?).ok());
        let roster = bytes.and_then(|it| it.chunks(9).map(entry).collect()).map(Self);
        let mut roster = roster.ok_or_else(|| {
            Error::fatal(format!("the offset's '{FIELD}' must be unchanged, or removed"))
        })?;
        for id in visible {
            roster.set_filled(id, true);
            if stored.is_none() {
                roster.add(id);
            }
        }
        let dropped: Option<Vec<String>> =
            offset.and_then(|it| serde_json::from_str(it.get(DROPPED_FIELD)?.as_str()?).ok());
        for name in dropped.unwrap_or_default() {
            roster.set_dropped(&name, true);
        }
        Ok(roster)
    }

    /// Whether the table is known to have had a record.
    pub(super) fn has_records(&self, id: &str) -> bool {
        self.0.get(&hash(id)).and_then(|entry| entry.key).is_some_and(|form| form != NO_RECORDS)
    }

    pub(super) fn add_to_offset(&self, offset: &mut SourceOffset) {
        let followed = self.0.iter().filter_map(|(name, entry)| Some((*name, entry.key?)));
        let bytes = followed.flat_map(|(name, form)| name.into_iter().chain(form));
        offset.insert(FIELD.to_owned(), BASE64_STANDARD.encode(Vec::from_iter(bytes)).into());
        let dropped = self.dropped();
        if !dropped.is_empty() {
            offset.insert(DROPPED_FIELD.to_owned(), serde_json::json!(dropped).to_string().into());
        }
    }

    /// Starts to follow a table.
    pub(super) fn add(&mut self, id: &str) {
        if self.contains(id) != Some(false) {
            return;
        }
        let fits = self.0.values().filter(|entry| entry.key.is_some()).count() < MAX_TABLES;
        self.0.entry(if fits { hash(id) } else { OVERFLOW }).or_default().key = Some(NO_RECORDS);
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.change(id, |entry| entry.key.take().is_some());
    }

    /// Whether the table is followed. `None` if it may have been left out.
    pub(super) fn contains(&self, id: &str) -> Option<bool> {
        let is_listed = self.0.get(&hash::<6>(id)).is_some_and(|entry| entry.key.is_some());
        (is_listed || !self.0.contains_key(&OVERFLOW)).then_some(is_listed)
    }

    /// Returns whether the table's earlier records had another form.
    pub(super) fn replace_key(&mut self, KeyForm { table, form, equivalent }: KeyForm) -> bool {
        let stored = self.0.get_mut(&table).and_then(|entry| entry.key.as_mut());
        let before = stored.map(|stored| std::mem::replace(stored, form));
        before.is_some_and(|before| ![form, equivalent, NO_RECORDS].contains(&before))
    }

    /// Whether a table has had records, and was neither visible at the start nor streamed since. The
    /// stream has then skipped its drop.
    pub(super) fn has_vanished(&self, id: &str) -> bool {
        let entry = self.0.get(&hash::<6>(id));
        entry.is_some_and(|it| !it.is_filled && it.key.is_some_and(|form| form != NO_RECORDS))
    }

    pub(super) fn is_filled(&self, id: &str) -> bool {
        self.0.get(&hash::<6>(id)).is_some_and(|entry| entry.is_filled)
    }

    pub(super) fn filled(&self) -> BTreeSet<String> {
        self.0.values().filter(|it| it.is_filled).map(|it| it.name.clone()).collect()
    }

    pub(super) fn dropped(&self) -> BTreeSet<String> {
        self.0.values().filter(|it| it.is_dropped).map(|it| it.name.clone()).collect()
    }

    /// Returns the former value.
    pub(super) fn set_filled(&mut self, id: &str, is_filled: bool) -> bool {
        self.change(id, |entry| std::mem::replace(&mut entry.is_filled, is_filled))
    }

    /// Returns the former value.
    pub(super) fn set_dropped(&mut self, name: &str, is_dropped: bool) -> bool {
        self.change(name, |entry| std::mem::replace(&mut entry.is_dropped, is_dropped))
    }

    /// Keeps no entry that has nothing to tell.
    fn change(&mut self, name: &str, change: impl FnOnce(&mut Entry) -> bool) -> bool {
        let former = self.0.remove(&hash::<6>(name)).unwrap_or_default();
        let mut entry = Entry { name: name.to_owned(), ..former };
        let output = change(&mut entry);
        if entry.key.is_some() || entry.is_filled || entry.is_dropped {
            self.0.insert(hash(name), entry);
        }
        output
    }
}

#[cfg(test)]
mod tests {
    use ottla_connect_api::Schema;

    use super::*;

    /// The fixture of the stored format. Later releases must read it.
    #[test]
    fn a_stored_roster_recognizes_its_table_and_key() {
        let offset = |text: &str| SourceOffset::from_iter([(FIELD.to_owned(), text.into())]);
        let mut roster = Roster::new(Some(&offset("ms5fIOjWQvOY")), &[].into()).unwrap();
        assert_eq!(["d.t", "d.u"].map(|id| roster.contains(id)), [Some(true), Some(false)]);
        let changes = [Type::Int32, Type::Int64, Type::String].map(|kind| {
            let field = Field::new("id", Schema::new(kind));
            roster.replace_key(KeyForm::new("d.t", &[field], [Some(5)].into_iter(), false))
        });
        assert_eq!(changes, [false, false, true]);
        assert!(Roster::new(Some(&offset("AAAA")), &[].into()).is_err());
    }

    #[test]
    fn an_offset_is_written_as_it_was_read_while_a_dropped_table_is_visible_again() {
        let stored =
            serde_json::json!({FIELD: "ms5fIOjWQvOY", DROPPED_FIELD: r#"["d.t.c","d.u"]"#});
        let mut roster = Roster::new(stored.as_object(), &["d.u".to_owned()].into()).unwrap();
        let mut written = SourceOffset::new();
        roster.add_to_offset(&mut written);
        assert_eq!(Some(&written), stored.as_object());
        assert!(roster.set_dropped("d.u", false) && roster.set_filled("d.u", false));
        assert_eq!(roster.0.len(), 2);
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
