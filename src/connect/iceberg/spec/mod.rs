//! Versions 2 and 3 of Iceberg's table format, without I/O.
//!
//! The reference is `format/spec.md` of Apache Iceberg.

mod avro;
mod data_file;
mod event;
mod literal;
mod manifest;
mod manifest_list;
mod metadata;
mod partition;
#[cfg(test)]
mod tests;
mod types;
mod update;

pub(crate) use self::{
    data_file::{Content, DataFile},
    event::Announcement,
    literal::Literal,
    manifest::{Entry, ManifestWriter, read_manifest},
    manifest_list::{ManifestFile, read_manifest_list, write_manifest_list},
    metadata::{MAIN, NAME_MAPPING, RefKind, Snapshot, SnapshotRef, TableMetadata},
    partition::{PartitionSpec, PartitionValues},
    types::{Field, MAX_DEPTH, Schema, Type, decimal_bytes},
    update::{Change, Update},
};
