//! Presents a source of bytes as a [`File`] that rejects every change.

use std::{
    fmt,
    io::{self, IoSlice},
    sync::Arc,
};

use super::dir::File;

/// The methods of [`File`] that read.
pub(crate) trait ReadAt: fmt::Debug + Send + Sync + 'static {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize>;
    fn len_bytes(&self) -> io::Result<u64>;
}

#[derive(Debug)]
pub(crate) struct ReadOnly<T>(pub(crate) Arc<T>);

impl<T: ReadAt> File for ReadOnly<T> {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(position, buffer)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.0.len_bytes()
    }

    fn is_cached(&self, _: u64, _: usize) -> bool {
        false
    }

    fn write_at(&self, _: u64, _: &mut [IoSlice<'_>]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
