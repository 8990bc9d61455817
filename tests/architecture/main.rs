//! Checks the structure of the source tree, and checks the documents against the code.
//!
//! `layers.rs` has the import rules, and `ARCHITECTURE.md` their reasons.

mod crates;
mod documents;
mod imports;
mod layers;
mod reference;
mod settings;
mod sizes;
mod sources;
mod test_layout;
