//! Protobuf: parsing, canonical and normalized text, and compatibility.
#![no_main]

#[expect(dead_code, reason = "each target uses one of the checks")]
mod formats;

use ottla_schema::format::{Format, Schema};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    formats::check_schema(Format::Protobuf, input);
});
