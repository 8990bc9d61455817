//! Crosses every kind of file of a real RocksDB store with every kind of damage.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::{
    conformance::{configuration, contents, entry, identity},
    recorded::log_of,
};
use crate::store::{replaceable::KEPT_EXTENSION, *};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    Flipped,
    ZeroedEnd,
    TruncatedEnd,
    Emptied,
    Removed,
    Unreadable,
    Older,
}

impl Damage {
    const ALL: [Self; 7] = [
        Self::Flipped,
        Self::ZeroedEnd,
        Self::TruncatedEnd,
        Self::Emptied,
        Self::Removed,
        Self::Unreadable,
        Self::Older,
    ];

    /// Returns whether the file has changed. `older` is an earlier version of it.
    fn apply(self, path: &Path, older: Option<&Vec<u8>>) -> bool {
        let before = fs::read(path).unwrap();
        let (mut bytes, end) = (before.clone(), before.len().saturating_sub(10));
        match self {
            Self::Flipped => bytes.iter_mut().skip(12).take(1).for_each(|byte| *byte ^= 1),
            Self::ZeroedEnd => bytes[end..].fill(0),
            Self::TruncatedEnd => bytes.truncate(end),
            Self::Emptied => bytes.clear(),
            Self::Older => bytes.clone_from(older.unwrap_or(&before)),
            Self::Removed | Self::Unreadable => {
                fs::remove_file(path).unwrap();
                if self == Self::Unreadable {
                    fs::create_dir(path).unwrap();
                }
                return true;
            }
        }
        fs::write(path, &bytes).unwrap();
        bytes != before
    }
}

type Files = BTreeMap<String, Vec<u8>>;

fn files(directory: &Path) -> Files {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let read = |file: fs::DirEntry| {
        (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap_or_default())
    };
    entries.map(read).collect()
}

fn hard_state_write() -> Write {
    Write { hard_state: Some(HardState { term: 1, ..HardState::default() }), ..Write::default() }
}

fn append(store: &dyn Store, index: u64) {
    store.persist(&[Write { entries: vec![entry(index, 1)], ..hard_state_write() }]).unwrap();
    let point = Point { index, term: 1, configuration: configuration() };
    let writes = vec![(format!("key-{index}").into(), Some("value".into()))];
    store.apply(&Applied { point, writes }).unwrap();
    store.sync().unwrap();
}

/// An open store with data in tables and in its write-ahead log.
struct Fixture {
    store: ReplaceableStore,
    path: PathBuf,
    /// The oldest version of each file.
    older: Files,
    _home: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("quorum");
        let store = RocksStore::open(&path).unwrap();
        store.initialize(identity(), Some(configuration())).unwrap();
        append(&store, 2);
        drop(store);
        let oldest = files(&path);
        let store = ReplaceableStore::open(&path).unwrap();
        append(&store, 3);
        let mut older = files(&path);
        older.extend(oldest);
        append(&store, 4);
        Self { store, path, older, _home: home }
    }
}

fn holds_state(name: &str) -> bool {
    ["CURRENT", "MANIFEST", ".log", ".sst"].iter().any(|part| name.contains(part))
}

#[test]
fn a_damaged_store_is_rejected_unchanged_unless_the_file_holds_no_state() {
    let fixture = Fixture::new();
    // In this order, because reading the image can start a compaction.
    let (names, expected) = (files(&fixture.path), contents(&fixture.store));
    assert_eq!(names.keys().filter(|name| holds_state(name)).count(), 6, "{:?}", names.keys());
    for name in names.keys().filter(|name| *name != "LOCK" && !name.starts_with("LOG")) {
        for damage in Damage::ALL {
            let home = tempfile::tempdir().unwrap();
            let path = home.path();
            names.iter().for_each(|(name, bytes)| fs::write(path.join(name), bytes).unwrap());
            if !damage.apply(&path.join(name), fixture.older.get(name)) {
                continue;
            }
            let damaged = files(path);
            match RocksStore::open(path) {
                Ok(store) => {
                    assert!(!holds_state(name), "{name} {damage:?} was not detected");
                    assert_eq!(contents(&store), expected, "{name} {damage:?}");
                }
                Err(error) => {
                    let is_expected = holds_state(name) || damage == Damage::Unreadable;
                    assert!(is_expected && error.is_damage(), "{name} {damage:?}: {error:?}");
                    assert!(!holds_state(name) || files(path) == damaged, "{name} {damage:?}");
                }
            }
        }
    }
}

#[test]
fn verification_finds_damage_to_an_open_store() {
    let Fixture { store, path, older, _home } = Fixture::new();
    let intact = files(&path);
    for (name, bytes) in intact.iter().filter(|(n, _)| holds_state(n) && !n.ends_with(".log")) {
        for damage in Damage::ALL {
            let file = path.join(name);
            if damage.apply(&file, older.get(name)) {
                let verified = store.verify();
                assert!(verified.is_err_and(|error| error.is_damage()), "{name} {damage:?}");
            }
            let _ = fs::remove_dir(&file);
            fs::write(&file, bytes).unwrap();
        }
    }
    store.verify().unwrap();
    fs::remove_dir_all(&path).unwrap();
    assert!(store.verify().unwrap_err().is_damage());
}

#[test]
fn an_open_store_rewrites_its_damaged_write_ahead_log() {
    for damage in [Damage::Flipped, Damage::ZeroedEnd, Damage::Emptied, Damage::Removed] {
        let Fixture { store, path, _home, .. } = Fixture::new();
        let expected = contents(&store);
        damage.apply(&log_of(&path).0, None);
        store.verify().unwrap();
        drop(store);
        assert_eq!(contents(&RocksStore::open(&path).unwrap()), expected, "{damage:?}");
    }
}

#[test]
fn concurrent_writes_and_flushes_do_not_look_like_damage() {
    let Fixture { store, path, _home, .. } = Fixture::new();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for index in 5..85 {
                let large = Entry { data: vec![7; 256 << 10].into(), ..entry(index, 1) };
                store.persist(&[Write { entries: vec![large], ..Write::default() }]).unwrap();
            }
        });
        while !writer.is_finished() {
            store.verify().unwrap();
        }
    });
    drop(store);
    assert_eq!(RocksStore::open(&path).unwrap().load().unwrap().tail.len(), 80);
}

#[test]
fn only_the_latest_replaced_store_is_kept() {
    let Fixture { mut store, path, _home, .. } = Fixture::new();
    for peer_id in [7, 8] {
        store.persist(&[hard_state_write()]).unwrap();
        drop(store);
        Damage::Flipped.apply(&log_of(&path).0, None);
        let damaged = files(&path);
        store = ReplaceableStore::open(&path).unwrap();
        assert!(store.load().unwrap_err().is_damage());

        let identity = Identity { peer_id, ..identity() };
        store.replace(identity).unwrap();
        assert_eq!(store.load().unwrap(), Loaded { identity: Some(identity), ..Loaded::default() });
        assert!(files(&path.with_extension(KEPT_EXTENSION)) == damaged);
        assert_eq!(files(path.parent().unwrap()).len(), 2);
    }
}

#[test]
fn opening_a_store_does_not_extend_a_short_synced_file() {
    let home = tempfile::tempdir().unwrap();
    let size_bytes = || fs::metadata(home.path().join(synced::FILE)).unwrap().len();
    let store = RocksStore::open(home.path()).unwrap();
    store.initialize(identity(), Some(configuration())).unwrap();
    drop(store);
    let file = fs::File::options().write(true).open(home.path().join(synced::FILE)).unwrap();
    file.set_len(16).unwrap();
    let store = RocksStore::open(home.path()).unwrap();
    assert_eq!(size_bytes(), 16);
    store.persist(&[hard_state_write()]).unwrap();
    assert_eq!(size_bytes(), 64);
}
