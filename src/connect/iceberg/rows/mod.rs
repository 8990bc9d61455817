//! Rows as cells, and the Parquet files that hold them.
//!
//! Records and stored files both become cells of one schema, so the same code finds keys, encodes
//! files and compares rows. To read a snapshot, take its [`Listing`], and pass each file's
//! [`Deletes::positions`] to its [`Reader`].

mod buffer;
mod cells;
mod column;
mod deletes;
mod encoder;
mod key;
mod listing;
mod mapping;
mod options;
mod pages;
mod positions;
mod reader;
#[cfg(test)]
mod tests;

pub(super) use self::{
    buffer::{Cells, Pool},
    cells::{Leaf, cells, head, signed},
    deletes::{DeleteFile, Deletes, FILE_PATH_ID},
    encoder::{Encoder, Format, Formats, ROW_ID, UPDATED_IN_ID},
    key::Key,
    listing::{Listing, Stored},
    mapping::Projection,
    options::{FORMAT, WRITE_PROPERTIES, WriteOptions},
    positions::Positions,
    reader::Reader,
};
