//! The object store of tiered storage.
