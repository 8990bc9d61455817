//! Tiered storage with the directory store.

mod reads;
mod restore;
