//! The files in `surface/`: one entry per line. A build may add entries. Removing one needs an
//! upgrade step in the changelog.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
};

use crate::cluster::current_binary;

/// Path of a released `ottla`, beside its two servers. If it is set, the tests run those binaries and
/// add what they find to their snapshots.
const RECORD: &str = "OTTLA_RECORD_SURFACE";

pub(crate) fn is_recording() -> bool {
    env::var_os(RECORD).is_some()
}

/// The binary to observe.
pub(crate) fn binary() -> PathBuf {
    env::var_os(RECORD).map_or_else(current_binary, PathBuf::from)
}

pub(crate) struct Snapshot {
    path: PathBuf,
    released: BTreeSet<String>,
    found: BTreeSet<String>,
}

impl Snapshot {
    pub(crate) fn load(name: &str) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/release/surface").join(name);
        let text = fs::read_to_string(&path).expect("read a snapshot");
        let released: BTreeSet<_> = text.lines().map(str::to_owned).collect();
        assert!(!released.is_empty() || is_recording(), "{name} is empty");
        Self { path, released, found: BTreeSet::new() }
    }

    /// Checks each entry of the snapshot `name` with `exists`.
    pub(crate) fn check_each(name: &str, mut exists: impl FnMut(&str) -> bool) {
        let mut snapshot = Self::load(name);
        snapshot.found = snapshot.released.iter().filter(|entry| exists(entry)).cloned().collect();
        snapshot.finish();
    }

    pub(crate) fn insert(&mut self, entry: String) {
        self.found.insert(entry);
    }

    /// Fails if a released entry that starts with `prefix` has not been found.
    pub(crate) fn check(&self, prefix: &str) -> Result<(), String> {
        let missing = self.released.difference(&self.found).map(String::as_str);
        let missing: Vec<_> = missing.filter(|entry| entry.starts_with(prefix)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let (path, missing) = (self.path.display(), missing.join("\n"));
        Err(format!(
            "this build lacks released entries of {path}; restore them, or delete them there and \
             add an upgrade step to CHANGELOG.md:\n{missing}"
        ))
    }

    pub(crate) fn finish(self) {
        self.check("").unwrap_or_else(|error| panic!("{error}"));
        if is_recording() {
            let text: String = self.found.iter().flat_map(|entry| [entry, "\n"]).collect();
            fs::write(&self.path, text).expect("write a snapshot");
        }
    }
}
