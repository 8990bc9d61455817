//! The RocksDB store on a file system that fills up.

use std::{
    env, fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use super::conformance::{configuration, entry, identity};
use crate::store::*;

/// The mount point, in the process that has its own mount namespace.
const VOLUME: &str = "OTTLA_TEST_VOLUME";

/// Numbers calls on a full volume until one fails, and repeats that one. Returns their count.
fn despite_full_volume(volume: &Path, mut call: impl FnMut(u64) -> Result<(), StoreError>) -> u64 {
    let mut other = fs::File::create(volume.join("other")).unwrap();
    let mut number = 0;
    let error = loop {
        while other.write_all(&[1; 4_096]).is_ok() {}
        match call(number) {
            Ok(()) => number += 1,
            Err(error) => break error,
        }
    };
    assert!(error.is_no_space(), "{error:?}");
    while other.write_all(&[1; 4_096]).is_ok() {}
    // Closing the database may free enough for this attempt.
    let repeated = call(number);
    other.set_len(0).unwrap();
    if let Err(error) = repeated {
        assert!(error.is_no_space(), "{error:?}");
        call(number).unwrap();
    }
    number + 1
}

/// The volume, or `None` after `test` has passed in a child process with its own mount namespace.
fn own_volume(test: &str) -> Option<PathBuf> {
    if let Some(volume) = env::var_os(VOLUME) {
        return Some(volume.into());
    }
    let volume = tempfile::tempdir().unwrap();
    let script = format!(r#"mount -t tmpfs -o size=128m tmpfs "${VOLUME}" && exec "$@""#);
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script, "sh"]).arg(env::current_exe().unwrap());
    let test = format!("store::tests::mounts::{test}");
    command.args(["--exact", &test, "--ignored"]).env(VOLUME, volume.path());
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{text}{:?}", output.status);
    None
}

#[test]
#[ignore = "needs root to mount a file system"]
fn space_that_is_freed_in_small_steps_reopens_the_store() {
    let Some(volume) = own_volume("space_that_is_freed_in_small_steps_reopens_the_store") else {
        return;
    };
    let path = volume.join("quorum");
    let store = ReplaceableStore::open(&path).unwrap();
    store.initialize(identity(), Some(configuration())).unwrap();
    // An open must write these 6 MiB as tables.
    let entries = (2..8).map(|index| Entry { data: vec![7; 1 << 20].into(), ..entry(index, 1) });
    store.persist(&[Write { entries: entries.collect(), ..Write::default() }]).unwrap();
    drop(store);
    let mut other = fs::File::create(volume.join("other")).unwrap();
    while other.write_all(&[1; 4_096]).is_ok() {}

    let store = ReplaceableStore::open(&path).unwrap();
    let files = fs::read_dir(&path).unwrap().count();
    let loaded = (0..10).find_map(|_| {
        assert_eq!(fs::read_dir(&path).unwrap().count(), files);
        other.set_len(other.metadata().unwrap().len() - (1 << 20)).unwrap();
        store.load().inspect_err(|error| assert!(error.is_no_space(), "{error:?}")).ok()
    });
    assert_eq!(loaded.expect("the store stayed closed").tail.len(), 6);
    store.verify().unwrap();
}

#[test]
#[ignore = "needs root to mount a file system"]
fn every_call_can_be_repeated_after_it_lacked_space() {
    let Some(volume) = own_volume("every_call_can_be_repeated_after_it_lacked_space") else {
        return;
    };
    let volume = volume.as_path();
    let store = ReplaceableStore::open(&volume.join("quorum")).unwrap();
    store.initialize(identity(), Some(configuration())).unwrap();
    let value = Bytes::from(vec![7; 300_000]);
    let pair = |number: u64| (Bytes::from(number.to_be_bytes().to_vec()), value.clone());
    let point = |index| Point { index, term: 1, configuration: configuration() };
    let image =
        |store: &ReplaceableStore| store.open_image().unwrap().read(None, usize::MAX).unwrap();

    let persisted = despite_full_volume(volume, |number| {
        let entries = vec![Entry { data: value.clone(), ..entry(number + 2, 1) }];
        store.persist(&[Write { number, entries, ..Write::default() }])
    });
    assert_eq!(store.load().unwrap().tail.len() as u64, persisted);
    let entries = (persisted + 2..200).map(|index| entry(index, 1)).collect();
    store.persist(&[Write { entries, ..Write::default() }]).unwrap();

    let applied = despite_full_volume(volume, |number| {
        let writes = vec![(pair(number).0, Some(value.clone()))];
        store.apply(&Applied { point: point(number + 2), writes })
    });
    assert!(image(&store) == (0..applied).map(pair).collect::<Pairs>());

    // The first pairs are in an ingested file when the database is reopened.
    (0..10).for_each(|number| store.stage(number == 0, &[pair(number)]).unwrap());
    let staged =
        10 + despite_full_volume(volume, |number| store.stage(false, &[pair(10 + number)]));
    store.persist(&[Write { install: Some(point(500)), ..Write::default() }]).unwrap();
    drop(store);

    let mut other = fs::File::create(volume.join("other")).unwrap();
    while other.write_all(&[1; 4_096]).is_ok() {}
    let store = ReplaceableStore::open(&volume.join("quorum")).unwrap();
    assert!(store.load().is_err_and(|error| error.is_no_space()));
    let free_space = move || {
        let len = other.metadata().unwrap().len();
        other.set_len(len.saturating_sub(256 << 10)).is_ok() && len > 0
    };
    let store = store.freeing_space_with(Box::new(free_space));
    assert_eq!(store.load().unwrap().applied, point(500));
    assert!(image(&store) == (0..staged).map(pair).collect::<Pairs>());
    store.verify().unwrap();
}
