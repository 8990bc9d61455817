//! Kafka's file connectors, confined to the worker's allowed directories.

pub mod avro_file;
mod confined;
mod encoding;
mod follower;
mod offset;
mod reader;
mod rotation;
mod sink;
mod source;
#[cfg(test)]
mod tests;

use std::{io::Read, sync::Arc};

use ottla_connect_api::{Catalog, ConnectorKind, Error, Result, Sandbox};

pub use self::confined::{io_error, open_directory};

pub fn register(catalog: &mut Catalog) {
    catalog.connectors.push(ConnectorKind::Source(Arc::new(source::FileSource)));
    catalog.connectors.push(ConnectorKind::Sink(Arc::new(sink::FileSink)));
}

/// Reads a whole file in an allowed directory. It blocks.
pub fn read(file: &str, sandbox: &Sandbox, max_bytes: u64) -> Result<Vec<u8>> {
    let path = confined::ConfinedPath::resolve(file, sandbox)?;
    let missing = || Error::fatal(format!("{path} does not exist; put it on every worker"));
    let (file, mut bytes) = (path.open_to_read()?.ok_or_else(missing)?, Vec::new());
    file.take(max_bytes + 1).read_to_end(&mut bytes).map_err(|error| path.error("read", &error))?;
    if bytes.len() as u64 > max_bytes {
        return Err(Error::fatal(format!("{path} is larger than the limit of {max_bytes} bytes")));
    }
    Ok(bytes)
}
