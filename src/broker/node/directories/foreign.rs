//! Rejects data directories that Apache Kafka wrote, before the node writes anything.
//!
//! The two brokers share the format of logs and of `meta.properties`, but not their cluster metadata,
//! so neither can serve the other's directory. Kafka does not start if a log directory contains an
//! unknown subdirectory, such as the metadata store. This check therefore only reads, and runs before
//! the node creates a directory or a lock file.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use ottla_core::config::NodeConfig;
use ottla_log::{
    MetaProperties,
    checkpoint::{CLEANER, META_PROPERTIES},
    directory::{
        ownership::{MARKED, is_log_file},
        root_files::copies_of,
    },
    is_log_name,
};

use crate::ProcessError;

const MIGRATE: &str = "Nothing was written. Give Ottla empty directories of its own. To migrate, \
                       run it beside Kafka and copy the topics with `ottla link`, which keeps their \
                       offsets, or with MirrorMaker 2 (see \"Migrate from Apache Kafka\" in \
                       docs/storage/disks.md)";

/// Why a directory is not this node's to use.
#[derive(Debug, thiserror::Error)]
enum Foreign {
    #[error(
        "it was written by Apache Kafka ({0}), and Ottla cannot take over Kafka's data directories. \
         {MIGRATE}"
    )]
    Kafka(&'static str),
    #[error("it is inside {}, a data directory of Apache Kafka. {MIGRATE}", .0.display())]
    InsideKafka(PathBuf),
    #[error(
        "it contains the log {0}, but no meta.properties of an Ottla cluster, so it was probably \
         written by Apache Kafka. {MIGRATE}. If Ottla wrote the directory, restore its \
         meta.properties. If you moved the log into a new directory, move it back and start the \
         node once with that directory empty"
    )]
    UnclaimedLog(String),
}

/// Checks the metadata directory and all log directories.
pub(crate) fn check(config: &NodeConfig) -> Result<(), ProcessError> {
    let home = config.metadata_home();
    check_directory(home)?;
    for path in config.data_dirs.iter().filter(|path| *path != home) {
        // A log directory that cannot be read goes offline later, and the node runs without it.
        if let Ok(Some(foreign)) = inspect(path) {
            return Err(rejection(path, foreign));
        }
    }
    Ok(())
}

/// Checks a directory that the node needs.
///
/// # Errors
/// [`ProcessError::Directory`], with a source of kind `InvalidData` if the directory is foreign.
pub fn check_directory(path: &Path) -> Result<(), ProcessError> {
    match inspect(path) {
        Ok(None) => Ok(()),
        Ok(Some(foreign)) => Err(rejection(path, foreign)),
        Err(source) => Err(ProcessError::Directory { path: path.to_owned(), source }),
    }
}

fn rejection(path: &Path, foreign: Foreign) -> ProcessError {
    let source = io::Error::new(io::ErrorKind::InvalidData, foreign);
    ProcessError::Directory { path: path.to_owned(), source }
}

fn inspect(path: &Path) -> io::Result<Option<Foreign>> {
    if !path.try_exists()? {
        let path = std::path::absolute(path)?;
        let parent = path.ancestors().find(|parent| parent.exists());
        let is_kafka = |parent: &&Path| {
            fs::read(parent.join(META_PROPERTIES)).is_ok_and(|meta| kafka_meta(&meta).is_some())
        };
        return Ok(parent.filter(is_kafka).map(|parent| Foreign::InsideKafka(parent.to_owned())));
    }
    // A damaged or missing `meta.properties` is rebuilt from these when the directory opens.
    let has_copies = copies_of(META_PROPERTIES).iter().any(|copy| path.join(copy).exists());
    let meta = match fs::read(path.join(META_PROPERTIES)) {
        Ok(meta) => Some(meta),
        Err(error) if has_copies || error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if let Some(evidence) = meta.as_deref().and_then(kafka_meta) {
        return Ok(Some(Foreign::Kafka(evidence)));
    }
    if has_copies || path.join(MARKED).exists() {
        return Ok(None);
    }
    let is_raft_file = |name: &str| name == "quorum-state" || name.ends_with(".checkpoint");
    if contains(&path.join("__cluster_metadata-0"), is_raft_file) {
        return Ok(Some(Foreign::Kafka("it contains the KRaft log __cluster_metadata-0")));
    }
    // Ottla never writes a checkpoint without a header.
    if fs::metadata(path.join(CLEANER)).is_ok_and(|file| file.len() == 0) {
        return Ok(Some(Foreign::Kafka("it contains Kafka's empty cleaner-offset-checkpoint")));
    }
    // Ottla stores the cluster ID before it creates a log. Damage is reported when the directory opens.
    let is_claimed =
        |meta: &[u8]| !MetaProperties::decode(meta).is_ok_and(|meta| meta.cluster_id.is_none());
    if meta.as_deref().is_some_and(is_claimed) {
        return Ok(None);
    }
    if path.join("bootstrap.checkpoint").exists() {
        return Ok(Some(Foreign::Kafka("it contains KRaft's bootstrap.checkpoint")));
    }
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_renamed = ["-delete", "-future", "-stray"].iter().any(|end| name.ends_with(end));
        if (is_log_name(&name) || is_renamed) && contains(&path.join(&name), is_log_file) {
            return Ok(Some(Foreign::UnclaimedLog(name)));
        }
    }
    Ok(None)
}

/// The evidence that Kafka wrote this `meta.properties`, if any.
fn kafka_meta(meta: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(meta);
    if text.lines().any(|line| line.starts_with("broker.id=")) {
        return Some("its meta.properties is that of a ZooKeeper-based broker");
    }
    // Java's `Properties.store` writes a comment such as `#Sat Dec 26 03:02:29 UTC 2026`.
    let is_java_date = |line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        let days = ["#Mon", "#Tue", "#Wed", "#Thu", "#Fri", "#Sat", "#Sun"];
        matches!(words[..], [day, _, _, time, _, _] if days.contains(&day) && time.contains(':'))
    };
    text.lines().any(is_java_date).then_some("its meta.properties has Kafka's header")
}

fn contains(directory: &Path, matches: impl Fn(&str) -> bool) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(&matches))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KRAFT: &str = "#\n#Sat Dec 26 03:02:29 UTC 2026\nnode.id=1\n\
                         directory.id=ZWccURw3dGbl7-Hb8fHZOQ\nversion=1\n\
                         cluster.id=o987us19S5a_cHIa2f_F3w\n";
    const ZOOKEEPER: &str = "cluster.id=o987us19S5a_cHIa2f_F3w\nversion=0\nbroker.id=1\n";
    const CLAIMED: &str = "version=1\ncluster.id=o987us19S5a_cHIa2f_F3w\nnode.id=1\n\
                           directory.id=ZWccURw3dGbl7-Hb8fHZOQ\n";
    const UNCLAIMED: &str = "version=1\nnode.id=1\ndirectory.id=ZWccURw3dGbl7-Hb8fHZOQ\n";
    const SEGMENT: (&str, &str) = ("orders-0/00000000000000000000.log", "records");

    fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        directory
    }

    #[test]
    fn every_kind_of_kafka_directory_is_recognized() {
        let deleted = "t-0.0123456789abcdef0123456789abcdef-delete/00000000000000000000.log";
        let cases: [(&[(&str, &str)], &str); 9] = [
            (&[(META_PROPERTIES, KRAFT)], "Kafka's header"),
            (&[(META_PROPERTIES, KRAFT), (MARKED, "")], "Kafka's header"),
            (&[(META_PROPERTIES, ZOOKEEPER), SEGMENT], "ZooKeeper"),
            (&[(META_PROPERTIES, CLAIMED), ("__cluster_metadata-0/quorum-state", "")], "KRaft log"),
            (&[(META_PROPERTIES, CLAIMED), (CLEANER, "")], "cleaner-offset-checkpoint"),
            (&[("bootstrap.checkpoint", "")], "bootstrap.checkpoint"),
            (&[SEGMENT], "the log orders-0"),
            (&[(deleted, "")], "the log t-0."),
            // An earlier release was started on it, but not bootstrapped.
            (&[(META_PROPERTIES, UNCLAIMED), ("quorum/CURRENT", ""), SEGMENT], "the log orders-0"),
        ];
        for (files, evidence) in cases {
            let found = inspect(directory(files).path()).unwrap();
            let message = found.unwrap_or_else(|| panic!("accepted {files:?}")).to_string();
            assert!(message.contains(evidence) && message.contains("MirrorMaker"), "{message}");
        }
    }

    #[test]
    fn a_new_directory_inside_kafkas_is_rejected() {
        let kafka = directory(&[(META_PROPERTIES, KRAFT)]);
        let found = inspect(&kafka.path().join("ottla/metadata")).unwrap();
        assert!(matches!(found, Some(Foreign::InsideKafka(path)) if path == kafka.path()));
        assert!(inspect(&directory(&[]).path().join("new")).unwrap().is_none());
    }

    #[test]
    fn ottlas_own_and_unused_directories_are_accepted() {
        let commented = format!("# Moved to a new disk on Sat Dec 26\n{CLAIMED}");
        let cases: [&[(&str, &str)]; 8] = [
            &[],
            &[("lost+found/1234", ""), ("backup-2026/notes.txt", "")],
            &[(META_PROPERTIES, UNCLAIMED)],
            &[(META_PROPERTIES, CLAIMED), (CLEANER, "0\n0\n"), SEGMENT],
            &[(META_PROPERTIES, &commented), SEGMENT],
            &[(META_PROPERTIES, "damaged"), SEGMENT],
            &[(MARKED, ""), SEGMENT],
            &[("ottla-copy.1.meta.properties", ""), (CLEANER, ""), SEGMENT],
        ];
        for files in cases {
            let found = inspect(directory(files).path()).unwrap();
            assert!(found.is_none(), "{files:?}: {found:?}");
        }
    }
}
