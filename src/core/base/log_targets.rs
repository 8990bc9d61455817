//! Translates log directives between logger names and `tracing` targets.
//!
//! Operators name a module by its public path (`ottla::quorum=debug`). An event's target starts with
//! the crate that defines the module and includes its folder (`ottla_broker::control::quorum`).

/// The target of audit events. The log level does not apply to it.
pub const AUDIT_TARGET: &str = "ottla_broker::audit";

const BROKER: &str = "ottla_broker::";

/// Public path prefix and target prefix. The first match applies.
const CRATES: [(&str, &str); 7] = [
    ("ottla::base", "ottla_core::base"),
    ("ottla::config", "ottla_core::config"),
    ("ottla::http", "ottla_core::http"),
    ("ottla::protocol", "ottla_core::protocol"),
    ("ottla::client", "ottla_client"),
    // The commands log no events. Their crate's name would also select `ottla_client`.
    ("ottla::cli", "ottla::cli"),
    ("ottla::", BROKER),
];

/// The broker's folders that only group modules. A name may leave the folder out.
const FOLDERS: [(&str, &[&str]); 8] = [
    // Without `audit`, whose events have the target `AUDIT_TARGET`.
    ("access", &["auth", "net"]),
    ("channels", &["share_channel", "share_leader", "txn_channel"]),
    ("control", &["cluster", "controller", "metadata", "quorum"]),
    ("coordinators", &["coordinator", "group", "share", "transaction"]),
    ("limits", &["budget", "quota", "stall"]),
    ("observability", &["telemetry"]),
    ("peers", &["cert", "transport"]),
    ("tiering", &["backup", "bucket", "tier", "tier_reader"]),
];

/// Rewrites the public paths in comma-separated directives to targets.
#[must_use]
pub fn to_targets(directives: &str) -> String {
    rewrite_names(directives, |name| {
        let target = replace_prefix(name, &CRATES);
        with_folder(&target).unwrap_or(target)
    })
}

/// Rewrites the targets in comma-separated directives to public paths.
#[must_use]
pub fn to_public_paths(directives: &str) -> String {
    let to_public = CRATES.map(|(public, target)| (target, public));
    rewrite_names(directives, |name| {
        let target = replace_prefix(name, &CRATES);
        replace_prefix(&without_folder(&target).unwrap_or(target), &to_public)
    })
}

/// Rewrites the name in each directive, and keeps its span, fields and level.
fn rewrite_names(directives: &str, rewrite: impl Fn(&str) -> String) -> String {
    let rewritten = directives.split(',').map(str::trim).map(|directive| {
        let name_end = directive.find(['[', '=']).unwrap_or(directive.len());
        let (name, rest) = directive.split_at(name_end);
        rewrite(name) + rest
    });
    rewritten.collect::<Vec<_>>().join(",")
}

fn replace_prefix(name: &str, prefixes: &[(&str, &str)]) -> String {
    let replace = |(from, to): &(&str, &str)| Some(format!("{to}{}", name.strip_prefix(from)?));
    prefixes.iter().find_map(replace).unwrap_or_else(|| name.to_owned())
}

fn with_folder(target: &str) -> Option<String> {
    let path = target.strip_prefix(BROKER)?;
    Some(format!("{BROKER}{}::{path}", folder_of(path)?))
}

fn without_folder(target: &str) -> Option<String> {
    let (folder, path) = target.strip_prefix(BROKER)?.split_once("::")?;
    (folder_of(path)? == folder).then(|| format!("{BROKER}{path}"))
}

/// The folder of the first module in `path`.
fn folder_of(path: &str) -> Option<&'static str> {
    let module = path.split("::").next()?;
    FOLDERS.iter().find(|(_, modules)| modules.contains(&module)).map(|(folder, _)| *folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_paths_and_targets_translate_both_ways() {
        let public = "info,ottla=warn,ottla::node::check=debug,ottla::client::cluster=trace,\
                      ottla_cli=off,ottla::config=debug,quinn=error";
        let targets = "info,ottla=warn,ottla_broker::node::check=debug,ottla_client::cluster=trace,\
                       ottla_cli=off,ottla_core::config=debug,quinn=error";
        assert_eq!(to_targets(public), targets);
        assert_eq!(to_targets(targets), targets);
        assert_eq!(to_public_paths(targets), public);
        assert_eq!(to_targets(""), "");
    }

    #[test]
    fn the_folder_is_optional() {
        let (public, target) = (
            "ottla::quorum::raft[{peer}]=debug",
            "ottla_broker::control::quorum::raft[{peer}]=debug",
        );
        for name in [public, target, "ottla::control::quorum::raft[{peer}]=debug"] {
            assert_eq!(to_targets(name), target);
            assert_eq!(to_public_paths(name), public);
        }
    }

    #[test]
    fn the_names_in_the_manual_select_their_modules() {
        for (name, target) in [
            ("ottla::quorum", "ottla_broker::control::quorum"),
            ("ottla::client", "ottla_client"),
            ("ottla::log::directory", "ottla_broker::log::directory"),
            ("ottla::observability", "ottla_broker::observability"),
            ("ottla::replication::manager", "ottla_broker::replication::manager"),
            ("ottla::tasks::tier_writer", "ottla_broker::tasks::tier_writer"),
            ("ottla::telemetry", "ottla_broker::observability::telemetry"),
            ("ottla::audit", AUDIT_TARGET),
        ] {
            assert_eq!(to_targets(name), target);
            assert_eq!(to_targets(target), target);
            assert_eq!(to_public_paths(target), name);
        }
    }
}
