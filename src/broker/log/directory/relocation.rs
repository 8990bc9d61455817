//! Logs that an operator moved between the log directories of a stopped node.
//!
//! Such a log leaves its journal entries and checkpoints behind. They follow it before it is loaded.
//!
//! Invariant: a log counts as moved only if its new directory has no record of it. Otherwise it has
//! been written there, and the former directory's entries would not fit its files.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::TopicId;
use tracing::info;

use super::LogDirectory;
use crate::error::LogError;

/// The logs that a directory should have, according to its own files.
pub(super) type Expected = BTreeMap<String, TopicId>;

/// The former and the new directory of each moved log.
#[derive(Default)]
pub(crate) struct Relocations<'a>(BTreeMap<&'a str, [&'a LogDirectory; 2]>);

fn is_same(one: &LogDirectory, other: &LogDirectory) -> bool {
    Arc::ptr_eq(&one.disk, &other.disk)
}

impl<'a> Relocations<'a> {
    /// Compares the directories of one node. Changes nothing.
    pub(super) fn find(directories: &[(&'a LogDirectory, &'a Expected)]) -> Self {
        let mut relocations = Self::default();
        for &(from, expected) in directories {
            for (name, topic_id) in expected.iter().filter(|(name, _)| !from.found.has(name)) {
                // An error takes that directory offline, which logs it.
                let new_home = directories.iter().find(|(to, own)| {
                    to.found.has(name)
                        && !own.contains_key(name)
                        && !to.moved.read().contains_key(name)
                        && to.ownership.owner() == from.ownership.owner()
                        && to.ownership.is_same_log(name, *topic_id).unwrap_or(false)
                });
                relocations.0.extend(new_home.map(|(to, _)| (name.as_str(), [from, *to])));
            }
        }
        relocations
    }

    /// The directory that now has the log `name` of `directory`. `None` if a log has moved in under
    /// that name, so that what `directory` knows is about an earlier one.
    pub(crate) fn home(&self, directory: &'a LogDirectory, name: &str) -> Option<&'a LogDirectory> {
        match self.0.get(name) {
            Some(&[from, to]) => is_same(from, directory).then_some(to),
            None => Some(directory),
        }
    }

    /// `directory`, and those to which its logs were moved.
    pub(crate) fn homes(&self, directory: &'a LogDirectory) -> Vec<&'a LogDirectory> {
        let mut homes = vec![directory];
        for (_, to) in self.departed(directory) {
            if !homes.iter().any(|home| is_same(home, to)) {
                homes.push(to);
            }
        }
        homes
    }

    /// The logs that `directory` had when the node stopped, each with the directory that has it now.
    pub(crate) fn logs_of(&self, directory: &'a LogDirectory) -> Vec<(String, &'a LogDirectory)> {
        let stayed = directory.found().into_iter().filter(|name| !self.0.contains_key(&**name));
        let departed = self.departed(directory).into_iter().map(|(name, to)| (name.to_owned(), to));
        stayed.map(|name| (name, directory)).chain(departed).collect()
    }

    /// Durably copies what `from` records of its departed logs to their new directories.
    pub(super) fn hand_over(&self, from: &'a LogDirectory) -> Result<(), LogError> {
        for to in self.homes(from).into_iter().skip(1) {
            let mut logs = self.departed(from);
            logs.retain(|(_, home)| is_same(home, to));
            if !from.was_clean() {
                // Its clean shutdown does not vouch for these logs.
                to.disk.remove_clean_marker()?;
            }
            // The checkpoints may still have an earlier log of the same name.
            logs.iter().try_for_each(|(name, _)| to.forget(name))?;
            // A move to another volume is a copy, which need not have been synced.
            to.disk.sync_logs(&logs.iter().map(|(name, _)| *name).collect::<Vec<_>>())?;
            for (source, target) in from.disk.checkpoints().into_iter().zip(to.disk.checkpoints()) {
                let known = source.offsets.lock().clone();
                let offset = |&(name, _): &(&str, _)| Some((name.to_owned(), *known.get(name)?));
                to.disk.raise(target, logs.iter().filter_map(offset).collect())?;
            }
            for (log, _) in logs {
                info!(log, from = from.location(), to = to.location(), "found a moved log");
                let lost = from.disk.state().lost.get(log).copied();
                to.disk.state().lost.extend(lost.map(|lost| (log.to_owned(), lost)));
            }
            to.disk.write_state()?;
        }
        Ok(())
    }

    /// Gives the departed logs of `from` a lost tail, because its journal could not be replayed.
    pub(super) fn suspect_departed(&self, from: &LogDirectory) {
        for (name, to) in self.departed(from) {
            // A failure takes that directory offline too, which logs it.
            drop(to.inventory.suspect_lost_tail(name, TopicId::NONE));
        }
    }

    fn departed(&self, directory: &LogDirectory) -> Vec<(&'a str, &'a LogDirectory)> {
        let departed = self.0.iter().filter(|(_, [from, _])| is_same(from, directory));
        departed.map(|(name, [_, to])| (*name, *to)).collect()
    }
}
