//! Keeps each key's current row in a table, with position deletes or with copy-on-write.
//!
//! A `batch` has the last change of each key. Its `overwrite` is one operation of the commit protocol.
//! There is no index: each commit searches the key columns of the files that may have its keys.

mod batch;
mod overwrite;
mod repairs;
mod search;

use ottla_connect_api::{Error, Result};

pub(super) use self::{
    batch::Batch,
    overwrite::{Overwrite, Unavailable},
    repairs::Repairs,
};
use super::{catalog::Table, rows::Listing, spec::TableMetadata};

/// Fails if a mirror cannot write to the branch.
pub(super) async fn check(table: &Table, branch: &str) -> Result<()> {
    check_version(&table.metadata)?;
    let listing = Listing::read(table, table.metadata.parent(branch), 0, |_| false).await?;
    listing.others.iter().try_for_each(|file| listing.deletes.check(file))
}

fn check_version(table: &TableMetadata) -> Result<()> {
    match table.format_version() {
        2 => Ok(()),
        version => Err(Error::fatal(format!(
            "it has format version {version}, which forbids the position delete files of a mirror; \
             mirror to a table of format version 2"
        ))),
    }
}
