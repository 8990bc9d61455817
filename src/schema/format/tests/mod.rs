//! Runs the checks of the fuzz targets on their seeds.

#[path = "../../../../tests/fuzz/targets/formats.rs"]
mod formats;

use std::{fs, path::Path};

use super::{Format, Schema};

fn check_seeds(kind: &str, check: fn(Format, &[u8]) -> bool) {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/seeds");
    for format in [Format::Avro, Format::Json, Format::Protobuf] {
        let target = format!("{}_{kind}", format.name().to_lowercase());
        for entry in fs::read_dir(seeds.join(target)).unwrap() {
            let path = entry.unwrap().path();
            let seed = fs::read(&path).unwrap();
            assert!(check(format, &seed), "{} is not a valid input", path.display());
            for length in (0..seed.len()).rev().take(40) {
                check(format, &seed[..length]);
            }
        }
    }
}

#[test]
fn schema_seeds_pass_the_fuzz_checks() {
    check_seeds("schema", formats::check_schema);
}

#[test]
fn payload_seeds_pass_the_fuzz_checks() {
    check_seeds("payload", formats::check_payload);
}
