//! Translates log directives between logger names and `tracing` targets.
//!
//! Operators name a module `ottla::group`, whichever crate has it. An event's target is its module
//! path, `ottla_coordinators::group`.

/// The target of audit events. The log level does not apply to it.
pub const AUDIT_TARGET: &str = "ottla_broker::audit";

/// The crates of `src/broker`, each with those of its modules that have a logger name of their own.
const BROKER: [(&str, &[&str]); 17] = [
    // Without `audit`, whose events have the target `AUDIT_TARGET`.
    ("access", &["auth", "net"]),
    ("api", &[]),
    ("channels", &["share_channel", "share_leader", "txn_channel"]),
    ("cluster", &[]),
    ("controller", &[]),
    ("coordinators", &["coordinator", "group", "share", "transaction"]),
    ("handoff", &[]),
    ("limits", &["budget", "quota", "stall"]),
    ("log", &[]),
    ("metadata", &[]),
    ("node", &[]),
    ("observability", &["telemetry"]),
    ("quorum", &[]),
    ("replication", &[]),
    ("tasks", &[]),
    ("tiering", &["backup", "bucket", "tier", "tier_reader"]),
    ("transport", &["cert"]),
];

/// The other crates that have logger names, in the same form.
const LIBRARIES: [(&str, &[&str]); 2] =
    [("client", &[]), ("core", &["base", "config", "http", "protocol"])];

/// Names that select several loggers. Each may also precede one of those.
const GROUPS: [(&str, &[&str]); 2] = [
    ("control", &["cluster", "controller", "metadata", "quorum"]),
    ("peers", &["cert", "transport"]),
];

/// The name that selects all crates of the broker. It may also stand for `ottla` in a longer name.
const WHOLE_BROKER: &str = "ottla_broker";

/// Rewrites the names in comma-separated directives to targets.
#[must_use]
pub fn to_targets(directives: &str) -> String {
    let mut directives: Vec<(Vec<String>, &str)> =
        split(directives).map(|(name, rest)| (targets(name), rest)).collect();
    // Of two directives for one target the later applies, so a group must precede its members.
    directives.sort_by_key(|(targets, _)| std::cmp::Reverse(targets.len()));
    let expanded = directives
        .into_iter()
        .flat_map(|(targets, rest)| targets.into_iter().map(move |target| target + rest));
    expanded.collect::<Vec<_>>().join(",")
}

/// Rewrites the names in comma-separated directives to their shortest form, such as `ottla::group`.
#[must_use]
pub fn to_public_paths(directives: &str) -> String {
    let rewritten = split(directives).map(|(name, rest)| match short_path(name) {
        Some(path) => format!("ottla::{path}{rest}"),
        None => format!("{name}{rest}"),
    });
    rewritten.collect::<Vec<_>>().join(",")
}

/// Splits each directive into its name and the rest: its span, fields and level.
fn split(directives: &str) -> impl Iterator<Item = (&str, &str)> {
    let directives = directives.split(',').map(str::trim);
    directives.map(|text| text.split_at(text.find(['[', '=']).unwrap_or(text.len())))
}

fn crates() -> impl Iterator<Item = (&'static str, &'static [&'static str])> {
    BROKER.into_iter().chain(LIBRARIES)
}

fn first_segment(path: &str) -> &str {
    path.split_once("::").map_or(path, |(first, _)| first)
}

/// What follows `ottla::` in the shortest form of a name. `None` if the name has no such form.
fn short_path(name: &str) -> Option<&str> {
    let path = match name.split_once("::") {
        Some(("ottla" | WHOLE_BROKER, path)) => path,
        _ => name
            .strip_prefix("ottla_")
            .filter(|path| crates().any(|(known, _)| known == first_segment(path)))?,
    };
    let Some((first, rest)) = path.split_once("::") else { return Some(path) };
    let is_optional = crates()
        .chain(GROUPS)
        .any(|(parent, members)| parent == first && members.contains(&first_segment(rest)));
    Some(if is_optional { rest } else { path })
}

fn targets(name: &str) -> Vec<String> {
    if name == WHOLE_BROKER {
        return BROKER.map(|(name, _)| format!("ottla_{name}")).into();
    }
    let Some(path) = short_path(name) else { return vec![name.to_owned()] };
    match GROUPS.into_iter().find(|(group, _)| *group == path) {
        Some((_, members)) => members.iter().map(|member| target(member)).collect(),
        None => vec![target(path)],
    }
}

fn target(path: &str) -> String {
    let first = first_segment(path);
    match crates().find(|(name, modules)| *name == first || modules.contains(&first)) {
        Some((name, _)) if name == first => format!("ottla_{path}"),
        Some((name, _)) => format!("ottla_{name}::{path}"),
        None if path == "audit" => AUDIT_TARGET.to_owned(),
        None => format!("ottla::{path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_paths_and_targets_translate_both_ways() {
        let public = "info,ottla=warn,ottla::node::check=debug,ottla::client::cluster=trace,\
                      ottla_cli=off,ottla::config=debug,quinn=error";
        let targets = "info,ottla=warn,ottla_node::check=debug,ottla_client::cluster=trace,\
                       ottla_cli=off,ottla_core::config=debug,quinn=error";
        assert_eq!(to_targets(public), targets);
        assert_eq!(to_targets(targets), targets);
        assert_eq!(to_public_paths(targets), public);
        assert_eq!(to_targets(""), "");
    }

    #[test]
    fn the_folder_is_optional() {
        for (path, target, other_paths) in [
            ("quorum::raft", "ottla_quorum::raft", ["control::quorum::raft", "quorum::raft"]),
            ("group", "ottla_coordinators::group", ["coordinators::group", "group"]),
            ("cert", "ottla_transport::cert", ["peers::cert", "transport::cert"]),
        ] {
            let names =
                other_paths.map(|it| [format!("ottla::{it}"), format!("ottla_broker::{it}")]);
            for name in names.as_flattened().iter().map(String::as_str).chain([target]) {
                let directive = format!("{name}[{{peer}}]=debug");
                assert_eq!(to_targets(&directive), format!("{target}[{{peer}}]=debug"));
                assert_eq!(to_public_paths(&directive), format!("ottla::{path}[{{peer}}]=debug"));
            }
        }
    }

    #[test]
    fn a_group_selects_its_members_unless_they_have_their_own_directive() {
        assert_eq!(
            to_targets("ottla::quorum=warn,ottla_broker::control=debug"),
            "ottla_cluster=debug,ottla_controller=debug,ottla_metadata=debug,ottla_quorum=debug,\
             ottla_quorum=warn"
        );
        let targets = to_targets("ottla::peers=warn,ottla_broker=debug");
        assert!(targets.starts_with("ottla_access=debug,ottla_api=debug,"), "{targets}");
        assert!(targets.ends_with(",ottla_transport=warn"), "{targets}");
    }

    #[test]
    fn the_names_in_the_manual_select_their_modules() {
        for (name, target) in [
            ("ottla::quorum", "ottla_quorum"),
            ("ottla::client", "ottla_client"),
            ("ottla::log::directory", "ottla_log::directory"),
            ("ottla::observability", "ottla_observability"),
            ("ottla::replication::manager", "ottla_replication::manager"),
            ("ottla::tasks::tier_writer", "ottla_tasks::tier_writer"),
            ("ottla::telemetry", "ottla_observability::telemetry"),
            ("ottla::audit", AUDIT_TARGET),
        ] {
            assert_eq!(to_targets(name), target);
            assert_eq!(to_targets(target), target);
            assert_eq!(to_public_paths(target), name);
        }
    }
}
