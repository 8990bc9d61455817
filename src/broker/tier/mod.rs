//! The formats and decisions of tiered storage, without I/O.
