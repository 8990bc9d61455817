//! A read-only check of the files in the root of a log directory, for `ottla log verify`.

use std::{collections::BTreeMap, io};

use crate::{
    checkpoint::{
        CLEAN_SHUTDOWN, META_PROPERTIES, MetaProperties, decode_clean_shutdown, decode_offsets,
    },
    directory::{
        directory_state::DirectoryState,
        opening::LINKED_LOG,
        root_files::{INVENTORY, NAMES, STATE, Stored, copies_of},
    },
    fs::dir::{Dir, is_directory_link, read_all},
    write::journal,
};

type Problems = Vec<(String, String)>;

/// Returns each damaged or missing file with its problem. What a crash leaves is no problem.
pub(crate) fn inspect_directory(dir: &dyn Dir) -> Problems {
    let newest = |name| Some(Stored::read(dir, name).ok()?.newest()?.content);
    let state = newest(STATE).and_then(|bytes| DirectoryState::decode(&bytes).ok());
    let has_all_copies = state.as_ref().is_some_and(|state| state.has_all_copies);
    let mut problems = Problems::new();
    let mut add = |file: &str, found: io::Result<Problems>| {
        let unreadable =
            |error| vec![(file.to_owned(), format!("the file is unreadable: {error}"))];
        problems.extend(found.unwrap_or_else(unreadable));
    };
    for name in NAMES {
        add(name, inspect_root_file(dir, name, has_all_copies));
    }
    add(CLEAN_SHUTDOWN, inspect_marker(dir, state.as_ref()));
    add("ottla-journal.*", journal::inspect(dir, state.as_ref().map(|state| state.journal)));
    let listed = newest(INVENTORY).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let listed: BTreeMap<String, u128> = listed.unwrap_or_default();
    let released = state.map(|state| state.released).unwrap_or_default();
    let mut links = dir.list("").unwrap_or_default();
    links.retain(|entry| listed.contains_key(&entry.name) && is_directory_link(dir, entry));
    for name in listed.into_keys().filter(|name| !released.contains(name)) {
        if links.iter().any(|link| link.name == name) {
            problems.push((name, LINKED_LOG.to_owned()));
        } else if dir.list(&name).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            problems.push((name, "the log's directory is missing".to_owned()));
        }
    }
    problems
}

fn inspect_root_file(
    dir: &dyn Dir,
    name: &'static str,
    needs_copies: bool,
) -> io::Result<Problems> {
    let stored = Stored::read(dir, name).map_err(|(_, error)| error)?;
    Ok(match stored.newest() {
        Some(_) if stored.was_interrupted => Vec::new(),
        Some(newest) => stored.differences(&newest),
        None if !stored.exists() => Vec::new(),
        None if needs_copies || stored.has_copies() => {
            copies_of(name).map(|path| (path, "the file is damaged or missing".to_owned())).into()
        }
        None => {
            let bytes = read_all(dir, name)?;
            let damage = match name {
                META_PROPERTIES => MetaProperties::decode(&bytes).err(),
                // Kafka creates its checkpoints empty.
                _ => decode_offsets(&bytes).err().filter(|_| !bytes.is_empty()),
            };
            damage.iter().map(|damage| (name.to_owned(), damage.to_string())).collect()
        }
    })
}

fn inspect_marker(dir: &dyn Dir, state: Option<&DirectoryState>) -> io::Result<Problems> {
    let (bytes, state) = match (read_all(dir, CLEAN_SHUTDOWN), state) {
        (Ok(bytes), Some(state)) => (bytes, state),
        (Err(error), _) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => return Ok(Vec::new()),
    };
    if decode_clean_shutdown(&bytes).is_some_and(|epoch| state.clean_epoch == Some(epoch.0)) {
        return Ok(Vec::new());
    }
    Ok(vec![(CLEAN_SHUTDOWN.to_owned(), "the file is damaged or outdated".to_owned())])
}
