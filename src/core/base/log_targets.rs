//! Translates log directives between public module paths and `tracing` targets.
//!
//! Operators name a module by its public path (`ottla::quorum=debug`), but an event's target starts
//! with the crate that defines the module (`ottla_broker::quorum`).

/// The target of audit events. The log level does not apply to it.
pub const AUDIT_TARGET: &str = "ottla_broker::audit";

/// Public path prefix and target prefix. The first match applies.
const PREFIXES: [(&str, &str); 7] = [
    ("ottla::base", "ottla_core::base"),
    ("ottla::config", "ottla_core::config"),
    ("ottla::http", "ottla_core::http"),
    ("ottla::protocol", "ottla_core::protocol"),
    ("ottla::client", "ottla_client"),
    ("ottla::cli", "ottla::cli"),
    ("ottla::", "ottla_broker::"),
];

/// Rewrites the public paths in comma-separated directives to targets.
#[must_use]
pub fn to_targets(directives: &str) -> String {
    replace_prefixes(directives, PREFIXES)
}

/// Rewrites the targets in comma-separated directives to public paths.
#[must_use]
pub fn to_public_paths(directives: &str) -> String {
    replace_prefixes(directives, PREFIXES.map(|(public, target)| (target, public)))
}

fn replace_prefixes(directives: &str, prefixes: [(&str, &str); PREFIXES.len()]) -> String {
    let replace = |directive: &str| {
        prefixes
            .iter()
            .find_map(|(from, to)| Some(format!("{to}{}", directive.strip_prefix(from)?)))
            .unwrap_or_else(|| directive.to_owned())
    };
    directives.split(',').map(str::trim).map(replace).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_paths_and_targets_translate_both_ways() {
        let public = "info,ottla=warn,ottla::quorum::raft=debug,ottla::client::cluster=trace,\
                      ottla::cli=off,ottla::config=debug,quinn=error";
        let targets = "info,ottla=warn,ottla_broker::quorum::raft=debug,ottla_client::cluster=trace,\
                       ottla::cli=off,ottla_core::config=debug,quinn=error";
        assert_eq!(to_targets(public), targets);
        assert_eq!(to_targets(targets), targets);
        assert_eq!(to_public_paths(targets), public);
    }
}
