//! The group coordinator's record codecs for the console.

use bytes::Bytes;
use ottla_console::tools::GroupRecords;
use ottla_coordinators::group::{inspect_key, inspect_value};

#[derive(Debug)]
pub(super) struct Codecs;

impl GroupRecords for Codecs {
    fn key(&self, key: &Bytes) -> Result<String, String> {
        inspect_key(key).map_err(|error| error.to_string())
    }

    fn value(&self, key: &Bytes, value: &Bytes) -> Result<String, String> {
        inspect_value(key, value).map_err(|error| error.to_string())
    }
}
