//! The value of `sasl.jaas.config`.
#![no_main]

use ottla_core::security::jaas::{JaasEntry, quote};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    let _ = JaasEntry::parse(&text);

    // No password can end its quotes or add an option.
    let entry = JaasEntry::parse(&format!("Module required password={};", quote(&text)))
        .expect("a quoted value is valid");
    assert_eq!(entry.option("password"), Some(&*text));
    assert_eq!(entry.options().count(), 1);
});
