//! Checks that the code reads the settings that claim an effect.

use ottla_core::config::{BrokerConfig, Scope, TopicConfig, definition};

use crate::sources::{Source, sources};

fn may_read_settings(source: &Source) -> bool {
    !source.path.starts_with("core/config") && !source.is_test()
}

#[test]
fn settings_that_claim_an_effect_are_read() {
    let read: String =
        sources().into_iter().filter(may_read_settings).map(|source| source.text).collect();
    let is_read = |key: &&&str| {
        let field = format!(".{}", key.replace('.', "_"));
        let mut uses = read.match_indices(&field).map(|(at, found)| at + found.len());
        // A field may add its unit to the key's name.
        let unit = |at: usize| read[at..].strip_prefix("_bytes").unwrap_or(&read[at..]);
        let ends = |at: usize| !unit(at).starts_with(|c: char| c == '_' || c.is_alphanumeric());
        uses.any(ends) || read.contains(&format!("\"{key}\""))
    };
    let keys = BrokerConfig::KEYS.iter().chain(TopicConfig::KEYS);
    let unread: Vec<_> = keys.filter(|key| !is_read(key)).collect();
    assert!(unread.is_empty(), "nothing reads {unread:?}: take them out of the struct");
}

/// A function that resolves the config file alone would miss dynamic changes.
#[test]
fn dynamic_settings_are_not_read_from_the_file_alone() {
    let is_dynamic = |key: &&&str| !definition(Scope::Broker, key).unwrap().is_read_only();
    let dynamic: Vec<_> = BrokerConfig::KEYS.iter().filter(is_dynamic).collect();
    let mut stale = Vec::new();
    for source in sources().into_iter().filter(may_read_settings) {
        let is_static =
            |body: &&str| body.contains("layers(&(), &())") || body.contains(".broker()");
        for body in source.text.split("fn ").filter(is_static) {
            let is_read = |key: &&&&str| {
                body.contains(&format!(".{}", key.replace('.', "_")))
                    || body.contains(&format!("\"{key}\""))
            };
            stale.extend(dynamic.iter().filter(is_read).map(|key| (source.path.clone(), **key)));
        }
    }
    assert!(stale.is_empty(), "read these from the dynamic configuration: {stale:?}");
}
