//! A JAAS file.
#![no_main]

use std::path::Path;

use ottla_core::{
    config::jaas_file::JaasFile,
    security::{Mechanism, jaas::JaasEntry},
};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Ok(file) = JaasFile::parse(Path::new("jaas.conf"), input) else { return };
    for mechanism in Mechanism::ALL {
        if let Ok(Some(entry)) = file.client_entry(mechanism) {
            JaasEntry::parse(&entry).expect("a module of a file is a valid setting");
        }
    }
});
