//! The names that were created as the bootstrap superuser. A name stays after its user is deleted, so
//! that a restart does not create the user again.

use std::sync::Arc;

use crate::{MetadataDelta, MetadataImage, Write, records::encode_record, store};

/// Marks a name as bootstrapped.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct BootstrapSuperuserRecord {
    #[prost(string, tag = "1")]
    pub name: String,
}

impl MetadataImage {
    pub fn has_bootstrapped_superuser(&self, name: &str) -> bool {
        self.bootstrap_superusers.contains(name)
    }
}

pub(crate) fn write(name: &str) -> Write {
    let record = BootstrapSuperuserRecord { name: name.to_owned() };
    ([&[store::BOOTSTRAP_SUPERUSER], name.as_bytes()].concat(), Some(encode_record(record.into())))
}

impl MetadataDelta {
    pub(crate) fn add_bootstrap_superuser(&mut self, record: &BootstrapSuperuserRecord) {
        let name: Arc<str> = record.name.as_str().into();
        self.after.bootstrap_superusers.insert(Arc::clone(&name));
        self.bootstrap_superusers.insert(name);
    }
}
