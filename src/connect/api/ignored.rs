//! Warnings about keys that have no effect because of another key.

use super::{Config, Problem};

/// A warning for each key that is set and matches one of `patterns`, which may end with `*`.
/// `reason` follows the word "because".
pub fn ignored_keys(config: &Config, patterns: &[&str], reason: &str) -> Vec<Problem> {
    let matches = |name: &str| {
        patterns
            .iter()
            .any(|it| it.strip_suffix('*').map_or(*it == name, |it| name.starts_with(it)))
    };
    let set = config.raw().iter().filter(|(name, value)| !value.is_empty() && matches(name));
    set.map(|(name, _)| Problem::new(name, format!("{name} is ignored, because {reason}")))
        .collect()
}
