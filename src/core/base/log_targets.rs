//! Translates log directives between public module paths and `tracing` targets.
//!
//! Operators name a module by its public path (`ottla::quorum=debug`), but an event's target starts
//! with the crate that defines the module (`ottla_broker::quorum`).

/// The target of audit events. The log level does not apply to it.
pub const AUDIT_TARGET: &str = "ottla_broker::audit";

/// Public path prefix and target prefix. The first match applies.
const PREFIXES: [(&str, &str); 12] = [
    // These keep the names that they had before `api` was divided into folders.
    ("ottla::api::handler", "ottla_broker::api::pipeline::handler"),
    ("ottla::api::reply", "ottla_broker::api::pipeline::reply"),
    ("ottla::api::throttler", "ottla_broker::api::pipeline::throttler"),
    ("ottla::api::log_dirs", "ottla_broker::api::admin::log_dirs"),
    ("ottla::api::loggers", "ottla_broker::api::admin::loggers"),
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
    // An earlier release's target is first read as a public path, because its module may have moved.
    replace_prefixes(&to_public_paths(directives), &PREFIXES)
}

/// Rewrites the targets in comma-separated directives to public paths.
#[must_use]
pub fn to_public_paths(directives: &str) -> String {
    replace_prefixes(directives, &PREFIXES.map(|(public, target)| (target, public)))
}

fn replace_prefixes(directives: &str, prefixes: &[(&str, &str)]) -> String {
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

    #[test]
    fn a_moved_module_keeps_its_released_names() {
        let target = "ottla_broker::api::pipeline::handler=debug";
        for name in ["ottla::api::handler=debug", "ottla_broker::api::handler=debug", target] {
            assert_eq!(to_targets(name), target);
        }
        assert_eq!(to_public_paths(target), "ottla::api::handler=debug");
    }
}
