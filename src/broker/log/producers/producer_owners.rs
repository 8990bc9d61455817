//! Stores whom a log's producers are charged to, so that a restart gives no principal a new share.
//!
//! The file exists only while the budget is in demand or the log has reservations. It is written in the
//! background and never synced, because a lost entry only leaves a producer without an owner. An entry
//! has the producer ID, the owner, the time of admission and a CRC-32C, all big-endian.

use std::{io::IoSlice, mem, sync::atomic::Ordering};

use bytes::{Buf, BufMut};
use ottla_core::base::ProducerId;
use ottla_limits::budget::Owner;
use tracing::warn;

use super::producer_budget::{Charges, Owners, ProducerCharges};
use crate::{
    directory::{LogDirectory, space::unless_no_space},
    error::{LogError, Operation},
    fs::{dir::Open, disk::Disk},
    invariants::StateLock,
};

pub(crate) const PRODUCER_OWNERS: &str = "ottla-producer-owners";
const FIELD_BYTES: usize = 24;
const ENTRY_BYTES: usize = FIELD_BYTES + 4;

/// How the file differs from the owners in memory.
#[derive(Debug, Default)]
pub(crate) enum OwnerFile {
    #[default]
    Absent,
    /// It must be rewritten or removed.
    Outdated,
    /// It lacks only the `unsaved` producers.
    Appendable { len_bytes: u64, unsaved: Vec<ProducerId> },
}

/// The change that updates the file.
enum Update {
    Write { position: u64, bytes: Vec<u8> },
    Remove,
}

impl OwnerFile {
    pub(crate) fn handle_admitted(&mut self, id: ProducerId, disk: &Disk) {
        if let Self::Appendable { unsaved, .. } = self {
            unsaved.push(id);
        } else if !disk.stores_owner(id) {
            return;
        }
        disk.has_unsaved_owners.store(true, Ordering::Release);
    }

    pub(crate) fn handle_released(&mut self, disk: &Disk) {
        if !matches!(self, Self::Absent) {
            self.invalidate(disk);
        }
    }

    fn invalidate(&mut self, disk: &Disk) {
        *self = Self::Outdated;
        disk.has_unsaved_owners.store(true, Ordering::Release);
    }
}

impl Charges {
    /// Assumes that the caller applies the result.
    fn take_update(&mut self, disk: &Disk) -> Option<Update> {
        let stores_owners = self.owners.keys().next().is_some_and(|id| disk.stores_owner(*id));
        let (position, bytes) = match &mut self.file {
            OwnerFile::Appendable { len_bytes, unsaved } => {
                let ids = mem::take(unsaved);
                (*len_bytes, encode(ids.iter().filter_map(|id| self.owners.get_key_value(id))))
            }
            _ if stores_owners => (0, encode(self.owners.iter())),
            OwnerFile::Absent => return None,
            OwnerFile::Outdated => {
                self.file = OwnerFile::Absent;
                return Some(Update::Remove);
            }
        };
        let len_bytes = position + bytes.len() as u64;
        self.file = OwnerFile::Appendable { len_bytes, unsaved: Vec::new() };
        (!bytes.is_empty()).then_some(Update::Write { position, bytes })
    }
}

impl Disk {
    /// A producer without an owner is still charged after a restart, but a reservation would be lost.
    fn stores_owner(&self, id: ProducerId) -> bool {
        let is_in_demand = self.producer_budget.get().is_some_and(|budget| budget.stores_owners());
        id.0 < 0 || is_in_demand
    }
}

impl LogDirectory {
    /// Whether [`Self::save_producer_owners`] has work to do. Does no I/O.
    pub fn has_unsaved_producer_owners(&self) -> bool {
        self.disk.has_unsaved_owners.load(Ordering::Acquire)
    }

    /// Updates the file of each log. Blocks.
    pub fn save_producer_owners(&self) {
        // Cleared first, so that an admission during the loop sets it again.
        self.disk.has_unsaved_owners.swap(false, Ordering::AcqRel);
        for log in self.logs() {
            match log.try_lock_files(std::time::Duration::ZERO) {
                // The log was closed, or the directory has logged its failure.
                Some(_files) => {
                    drop(log.check_open().and_then(|()| log.producer_charges.save_owners()));
                }
                None => self.disk.has_unsaved_owners.store(true, Ordering::Release),
            }
        }
    }
}

impl ProducerCharges {
    /// The caller holds the files' lock of an open log. If the disk is full, a later call writes the
    /// file.
    pub(crate) fn save_owners(&self) -> Result<(), LogError> {
        // The lock is released before the write, because appends take it under the state's lock.
        let update = self.charges.lock().take_update(&self.disk);
        let Some(update) = update else { return Ok(()) };
        let path = format!("{}/{PRODUCER_OWNERS}", self.name);
        let result = self.disk.run(Operation::Write, &path, |dir| match update {
            Update::Remove => dir.remove_file(&path),
            Update::Write { position, bytes } => {
                let open = if position == 0 { Open::Truncated } else { Open::OrCreate };
                dir.open(&path, open)?.write_at(position, &mut [IoSlice::new(&bytes)])
            }
        });
        // `take_update` has assumed success, so the next call must rewrite the whole file.
        if result.is_err() {
            self.charges.lock().file.invalidate(&self.disk);
        }
        unless_no_space(result)
    }

    /// Reads the file, before the producers are replayed.
    pub(crate) fn load_owners(&self, state: &StateLock) -> Result<(), LogError> {
        let file = format!("{}/{PRODUCER_OWNERS}", self.name);
        let bytes = self.disk.read_if_readable(&file)?.unwrap_or_default();
        let (entries, _) = bytes.as_chunks::<ENTRY_BYTES>();
        let owners: Owners = entries.iter().filter_map(|entry| decode(entry)).collect();
        let is_intact = !owners.is_empty() && owners.len() * ENTRY_BYTES == bytes.len();
        let len_bytes = bytes.len() as u64;
        self.set_owners(owners, OwnerFile::Appendable { len_bytes, unsaved: Vec::new() }, state);
        if !is_intact {
            warn!(file, "ignoring unusable entries; their producers are charged to no principal");
            self.charges.lock().file.invalidate(&self.disk);
        }
        Ok(())
    }

    /// Takes over the owners from the log that this one replaces after a log directory move.
    pub(crate) fn inherit_owners(&self, source: &Self, state: &StateLock) {
        let owners = source.charges.lock().owners.clone();
        self.set_owners(owners, OwnerFile::Absent, state);
        self.disk.has_unsaved_owners.store(true, Ordering::Release);
    }
}

fn encode<'a>(owners: impl Iterator<Item = (&'a ProducerId, &'a (Owner, i64))>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (id, (owner, admitted_ms)) in owners {
        bytes.put_i64(id.0);
        bytes.put_u64(owner.0);
        bytes.put_i64(*admitted_ms);
        let crc = crc32c::crc32c(&bytes[bytes.len() - FIELD_BYTES..]);
        bytes.put_u32(crc);
    }
    bytes
}

fn decode(mut entry: &[u8]) -> Option<(ProducerId, (Owner, i64))> {
    let crc = crc32c::crc32c(&entry[..FIELD_BYTES]);
    let fields = (ProducerId(entry.get_i64()), (Owner(entry.get_u64()), entry.get_i64()));
    (entry.get_u32() == crc).then_some(fields)
}
