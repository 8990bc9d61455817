//! Pins the bytes of the encoding.
