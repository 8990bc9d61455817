//! Finds the changes that a foreign key's action may have passed on to a captured table.
//!
//! The binlog has only the change of the first parent, which need not be captured. An exact copy
//! repairs each table that such a change can reach. `unrepaired` decides about the other tables.
//!
//! The keys come from the catalog, which is ahead of the stream. A table is therefore also repaired if
//! its causes are not those of the offset, or if the stream has a statement that may have changed them.
//!
//! A stored format: `ottla_cascades` is Base64 of nine bytes for each table that has causes. Six start
//! the SHA-256 of its name, and three that of its causes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ottla_connect_api::{Result, SourceOffset};
use ottla_connect_database::mysql::Client;

use super::{
    statement::{Action, Name},
    tokens::{Token, Tokens},
};
use crate::{
    mysql::{
        binlog::{Rows, RowsKind, TableMap},
        catalog::{Captured, Shown, cascading_keys, create_statement, show_create},
        roster::hash,
        settings::Settings,
        task::State,
        unrepaired::{self, OnCascade},
    },
    repair::Repairs,
};

const FIELD: &str = "ottla_cascades";
const NEW_KEYS: &str = "its cascading foreign keys have changed";

/// A change of a parent's row.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Delete,
    /// With the column's name in lower case.
    Update(String),
}

struct ForeignKey {
    columns: Vec<String>,
    /// `None` for the child's own database.
    database: Option<String>,
    parent: String,
    parent_columns: Vec<String>,
    /// What a parent's delete does to the child's rows.
    deletes_on_delete: bool,
    updates_on_delete: bool,
    updates_on_update: bool,
}

impl ForeignKey {
    /// Reads the keys in the result of `SHOW CREATE TABLE`. `None` if one is not understood.
    fn parse_all(statement: &str) -> Option<Vec<Self>> {
        let tokens = Vec::from_iter(Tokens { rest: statement, has_escapes: true });
        // FOREIGN is a reserved word, so a name would be quoted.
        tokens.split(|token| token.is_any(&["FOREIGN"])).skip(1).map(Self::parse).collect()
    }

    /// Takes `KEY (columns) REFERENCES parent (columns) rules`, and whatever follows.
    fn parse(tokens: &[Token<'_>]) -> Option<Self> {
        let mut parts = tokens.split(|it| matches!(it, Token::Symbol('(' | ')'))).skip(1);
        let (columns, mut parent) = (names(parts.next()?), names(parts.next()?.get(1..)?));
        let parent_columns = names(parts.next()?);
        let rules = parts.next()?.split(|it| *it == Token::Symbol(',')).next()?;
        let has = |event, actions: &[&str]| {
            rules.windows(2).any(|pair| pair[0].is_any(&[event]) && pair[1].is_any(actions))
        };
        let lower = |names: Vec<String>| names.iter().map(|it| it.to_lowercase()).collect();
        Some(Self {
            columns: lower(columns),
            parent: parent.pop()?,
            database: parent.pop(),
            parent_columns: lower(parent_columns),
            deletes_on_delete: has("DELETE", &["CASCADE"]),
            updates_on_delete: has("DELETE", &["SET"]),
            updates_on_update: has("UPDATE", &["CASCADE", "SET"]),
        })
    }

    /// The changes of the parent that have this effect on the child. `None` is any effect.
    fn causes(&self, effect: Option<&Cause>) -> impl Iterator<Item = Cause> {
        let (is_delete, is_update) = match effect {
            None => (true, true),
            Some(Cause::Delete) => (true, false),
            Some(Cause::Update(column)) => (false, self.columns.contains(column)),
        };
        let by_delete = is_delete && self.deletes_on_delete || is_update && self.updates_on_delete;
        let updated =
            self.parent_columns.iter().filter(move |_| is_update && self.updates_on_update);
        updated.cloned().map(Cause::Update).chain(by_delete.then_some(Cause::Delete))
    }
}

/// Whether a statement may declare a foreign key with an action.
fn declares_action(sql: &str) -> bool {
    let tokens = Vec::from_iter(Tokens { rest: sql, has_escapes: true });
    let is_action = |pair: &[Token<'_>]| {
        pair[0].is_any(&["DELETE", "UPDATE"]) && pair[1].is_any(&["CASCADE", "SET"])
    };
    tokens.windows(2).any(is_action)
}

/// Fails if a statement gives a key with an action to a table that the capture cannot repair. The next
/// check of the catalog could follow the key's first cascade, or miss the key.
pub(super) async fn check_ddl(
    changes: &[(Name, Action)],
    sql: &str,
    state: &mut State,
) -> Result<()> {
    let State { settings, emitter, lookup, .. } = state;
    for (name, action) in changes.iter().filter(|_| settings.on_cascade == OnCascade::Stop) {
        if !settings.emits(&name.database, &name.table) || emitter.output.repairs.covers(&name.id())
        {
            continue;
        }
        let has_action = match action {
            Action::Create | Action::Alter(_) => declares_action(sql),
            Action::RenameFrom(_) => create_statement(lookup.client().await?, name)
                .await?
                .is_some_and(|statement| declares_action(&statement)),
            _ => false,
        };
        if has_action {
            return Err(unrepaired::declared(&name.id(), &emitter.place.at, settings));
        }
    }
    Ok(())
}

fn names(tokens: &[Token<'_>]) -> Vec<String> {
    let name = |token: &Token<'_>| match token {
        Token::Word(word) => Some((*word).to_owned()),
        Token::Quoted(text) => Some(text.clone()),
        Token::Symbol(_) => None,
    };
    tokens.iter().filter_map(name).collect()
}

/// The captured tables that each change of a parent can reach, by the parent's [`folded`] name.
#[derive(Default)]
pub(super) struct Parents(BTreeMap<String, BTreeMap<Cause, BTreeSet<Arc<str>>>>);

/// Some servers compare names without their case.
fn folded(database: &str, table: &str) -> String {
    format!("{database}.{table}").to_lowercase()
}

impl Parents {
    /// The tables that any change of this one can reach.
    pub(super) fn children(&self, name: &Name) -> impl Iterator<Item = &Arc<str>> + use<'_> {
        let causes = self.0.get(&folded(&name.database, &name.table));
        causes.into_iter().flat_map(BTreeMap::values).flatten()
    }

    /// Adds the tables that an event may have changed.
    pub(super) fn follow(&self, map: &TableMap, rows: &Rows, reached: &mut BTreeSet<Arc<str>>) {
        if self.0.is_empty() || rows.kind == RowsKind::Insert {
            return;
        }
        for (cause, children) in
            self.0.get(&folded(&map.database, &map.table)).into_iter().flatten()
        {
            let applies = match cause {
                Cause::Delete => rows.kind == RowsKind::Delete,
                Cause::Update(column) => {
                    rows.kind == RowsKind::Update && keeps(map, rows, column) != Some(true)
                }
            };
            if applies {
                reached.extend(children.iter().cloned());
            }
        }
    }
}

/// Whether an update leaves a column unchanged in each row. `None` if the event does not show that.
fn keeps(map: &TableMap, rows: &Rows, column: &str) -> Option<bool> {
    let index = map.columns.iter().position(|it| it.name.to_lowercase() == column)?;
    let (mut reader, mut old, mut new) = (rows.reader(map).ok()?, Vec::new(), Vec::new());
    while reader.next(&mut old).ok()? && reader.next(&mut new).ok()? {
        if old.get(index)? != new.get(index)? {
            return Some(false);
        }
    }
    Some(true)
}

pub(in crate::mysql) struct Cascades {
    pub(super) parents: Arc<Parents>,
    /// As they are stored. `None` before the first snapshot, which covers all earlier changes.
    digests: Option<BTreeMap<[u8; 6], [u8; 3]>>,
}

impl Cascades {
    /// An offset without the field has followed no cascade, so each table with causes is repaired.
    pub(in crate::mysql) fn new(offset: Option<&SourceOffset>) -> Self {
        let entry = |bytes: &[u8]| {
            let (name, causes) = bytes.split_first_chunk()?;
            Some((*name, causes.try_into().ok()?))
        };
        let digests = offset.map(|offset| {
            let bytes = offset.get(FIELD).and_then(|it| BASE64_STANDARD.decode(it.as_str()?).ok());
            bytes.unwrap_or_default().chunks(9).filter_map(entry).collect()
        });
        Self { parents: Arc::default(), digests }
    }

    pub(in crate::mysql) fn add_to_offset(&self, offset: &mut SourceOffset) {
        let entries = self.digests.iter().flatten();
        let bytes =
            Vec::from_iter(entries.flat_map(|(name, causes)| name.iter().chain(causes)).copied());
        if !bytes.is_empty() {
            offset.insert(FIELD.to_owned(), BASE64_STANDARD.encode(bytes).into());
        }
    }

    /// Reads the causes of the captured `tables` that have a key with an action. Describes, by table,
    /// the cascades that lead to no repair, unless the config accepts their loss.
    pub(in crate::mysql) async fn refresh(
        &mut self,
        client: &mut Client,
        settings: &Settings,
        tables: &[Captured],
        repairs: &mut Repairs,
    ) -> Result<BTreeMap<String, String>> {
        let cascading = cascading_keys(client, settings).await?;
        let (mut keys, mut parents) = (Keys::default(), Parents::default());
        let (mut digests, mut losses) = (BTreeMap::new(), BTreeMap::new());
        for Captured { name, .. } in tables {
            let id = name.id();
            let mut lost = cascading.get(&id);
            if lost.is_some() && repairs.covers(&id) {
                let (causes, is_complete) = keys.causes(client, name).await?;
                let (mut text, child) = (String::new(), Arc::<str>::from(&*id));
                for (parent, cause) in causes {
                    let parent = folded(&parent.database, &parent.table);
                    let column = if let Cause::Update(column) = &cause { &**column } else { "" };
                    text.extend([&*parent, " ", column, ","]);
                    parents
                        .0
                        .entry(parent)
                        .or_default()
                        .entry(cause)
                        .or_default()
                        .insert(child.clone());
                }
                digests.insert(hash(&id), hash(&text));
                lost = lost.filter(|_| !is_complete);
            }
            if let Some(key) = lost.filter(|_| settings.on_cascade != OnCascade::Ignore) {
                losses.insert(id.clone(), unrepaired::describe(&id, key, settings));
            }
            let table = hash(&id);
            if self.digests.as_ref().is_some_and(|known| known.get(&table) != digests.get(&table)) {
                // For a table without repairs, the config has accepted the loss, or the task stops.
                let _ = repairs.handle_catalog_gap(&id, NEW_KEYS);
            }
        }
        (self.parents, self.digests) = (parents.into(), Some(digests));
        Ok(losses)
    }

    /// Repairs the tables whose causes a statement has added or renamed, because the catalog may lack
    /// those again. Returns whether it concerns a parent.
    pub(super) fn handle_ddl(
        &self,
        changes: &[(Name, Action)],
        sql: &str,
        repairs: &mut Repairs,
    ) -> bool {
        if !repairs.is_enabled() {
            return false;
        }
        let adds_action = declares_action(sql);
        let (mut reached, mut has_parent) = (BTreeSet::new(), false);
        for (name, action) in changes {
            has_parent |= self.parents.children(name).next().is_some();
            if let Action::RenameFrom(from) = action {
                reached.extend(self.parents.children(from).cloned());
            } else if adds_action && matches!(action, Action::Create | Action::Alter(_)) {
                reached.extend(self.parents.children(name).cloned().chain([name.id().into()]));
            }
        }
        for table in reached {
            let _ = repairs.handle_gap(&table, NEW_KEYS);
        }
        has_parent
    }
}

/// The foreign keys of each table that was read, or `None` if they are hidden or not understood.
#[derive(Default)]
struct Keys(BTreeMap<Name, Option<Vec<ForeignKey>>>);

impl Keys {
    /// The changes that can reach `child` through any chain of keys, and whether those are all.
    async fn causes(
        &mut self,
        client: &mut Client,
        child: &Name,
    ) -> Result<(BTreeSet<(Name, Cause)>, bool)> {
        let (mut found, mut is_complete) = (BTreeSet::new(), true);
        let mut pending = vec![(child.clone(), None)];
        while let Some((table, effect)) = pending.pop() {
            if !self.0.contains_key(&table) {
                let keys = match show_create(client, &table).await? {
                    Shown::Statement(statement) => ForeignKey::parse_all(&statement),
                    // Nothing cascades from it, and its creation makes the catalog stale.
                    Shown::Missing => Some(Vec::new()),
                    Shown::Denied => None,
                };
                self.0.insert(table.clone(), keys);
            }
            is_complete &= self.0[&table].is_some();
            for key in self.0[&table].iter().flatten() {
                let database = key.database.as_ref().unwrap_or(&table.database).clone();
                let parent = Name { database, table: key.parent.clone() };
                for cause in key.causes(effect.as_ref()) {
                    if found.insert((parent.clone(), cause.clone())) {
                        pending.push((parent.clone(), Some(cause)));
                    }
                }
            }
        }
        Ok((found, is_complete))
    }
}
