//! A Java pattern, a replacement and a subject, on one line each.
#![no_main]

use ottla_core::{base::java_regex, tls::PrincipalMapper};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let text = String::from_utf8_lossy(input);
    let [pattern, replacement, subject] = text.splitn(3, '\n').collect::<Vec<_>>()[..] else {
        return;
    };
    if let Ok(regex) = java_regex::compile(pattern, 1 << 20) {
        // Each search advances.
        assert!(java_regex::find_all(&regex, subject).nth(subject.len() + 1).is_none());
    }
    if let Ok(mapper) = PrincipalMapper::new(&format!("RULE:{pattern}/{replacement}/")) {
        let _ = mapper.map(subject);
    }
});
