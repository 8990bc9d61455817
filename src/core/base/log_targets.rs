//! Translates log directives between logger names and `tracing` targets.
//!
//! Operators name a module by its public path (`ottla::quorum=debug`). An event's target starts with
//! the crate that defines the module and includes its folder (`ottla_broker::control::quorum`).
//!
//! Invariant: a released name selects the same events after its modules have moved.

use tracing::level_filters::LevelFilter;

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

/// The released name and the current path of each broker module that logs and has moved, sorted by
/// path.
const MOVED: &[(&str, &str)] = &[
    ("auth", "access::auth"),
    ("net", "access::net"),
    ("api::log_dirs", "api::admin::log_dirs"),
    ("api::loggers", "api::admin::loggers"),
    ("api::handler", "api::pipeline::handler"),
    ("api::reply", "api::pipeline::reply"),
    ("api::throttler", "api::pipeline::throttler"),
    ("share_channel", "channels::share_channel"),
    ("share_leader", "channels::share_leader"),
    ("txn_channel", "channels::txn_channel"),
    ("cluster", "control::cluster"),
    ("cluster::bootstrap", "control::cluster::membership::bootstrap"),
    ("cluster::formation", "control::cluster::membership::formation"),
    ("cluster::leaderless", "control::cluster::membership::leaderless"),
    ("cluster::restored", "control::cluster::membership::restored"),
    ("cluster::self_bootstrap", "control::cluster::membership::self_bootstrap"),
    ("cluster::successors", "control::cluster::membership::successors"),
    ("cluster::voters", "control::cluster::membership::voters"),
    ("cluster::log_offsets", "control::cluster::reports::log_offsets"),
    ("controller", "control::controller"),
    ("controller::log_reports", "control::controller::leadership::log_reports"),
    ("controller::upkeep", "control::controller::leadership::upkeep"),
    ("controller::balancer", "control::controller::placement::balancer"),
    ("metadata", "control::metadata"),
    ("quorum", "control::quorum"),
    ("coordinator", "coordinators::coordinator"),
    ("group", "coordinators::group"),
    ("share", "coordinators::share"),
    ("transaction", "coordinators::transaction"),
    ("budget", "limits::budget"),
    ("quota", "limits::quota"),
    ("log::incarnations", "log::directory::incarnations"),
    ("log::inventory", "log::directory::inventory"),
    ("log::ownership", "log::directory::ownership"),
    ("log::root_files", "log::directory::root_files"),
    ("log::space", "log::directory::space"),
    ("log::disk", "log::fs::disk"),
    ("log::retrying_dir", "log::fs::retrying_dir"),
    ("log::fault", "log::integrity::fault"),
    ("log::patch", "log::integrity::patch"),
    ("log::quarantine", "log::integrity::quarantine"),
    ("log::scrub", "log::integrity::scrub"),
    ("log::producer_owners", "log::producers::producer_owners"),
    ("log::replay", "log::producers::replay"),
    ("log::history", "log::remote::history"),
    ("log::journal", "log::write::journal"),
    ("node::parts", "node::start::logs"),
    ("telemetry", "observability::telemetry"),
    ("cert", "peers::cert"),
    ("transport", "peers::transport"),
    ("replication::log_reports", "replication::manager::log_reports"),
    ("replication::moves", "replication::manager::moves"),
    ("replication::reconcile", "replication::manager::reconcile"),
    ("replication::strays", "replication::manager::strays"),
    ("tasks::cleaner", "tasks::storage::cleaner"),
    ("tasks::maintenance", "tasks::storage::maintenance"),
    ("tasks::repair", "tasks::storage::repair"),
    ("tasks::replacement", "tasks::storage::replacement"),
    ("tasks::full_leaders", "tasks::storage::resignations"),
    ("tasks::scrub", "tasks::storage::scrub"),
    ("tasks::tombstones", "tasks::storage::tombstones"),
    ("tier_writer", "tasks::tier_writer"),
    ("backup", "tiering::backup"),
    ("bucket", "tiering::bucket"),
    ("tier", "tiering::tier"),
    ("tier_reader", "tiering::tier_reader"),
];

/// Released loggers that other modules have moved into. They do not select those modules.
const PARENTS_OF_MOVED: &[&str] =
    &["log::directory", "observability", "replication::manager", "tasks"];

/// Further released names of a logger, each with the name that [`MOVED`] has.
const ALIASES: [(&str, &str); 8] = [
    ("node::assignments", "tasks::assignments"),
    ("node::broker", "tasks::lifecycle"),
    ("node::cleaner", "tasks::cleaner"),
    ("node::follow", "tasks::metadata_publisher"),
    ("node::maintenance", "tasks::maintenance"),
    ("node::replacement", "tasks::replacement"),
    ("node::sizes", "tasks::sizes"),
    ("tasks::storage::full_leaders", "tasks::full_leaders"),
];

/// Rewrites the public paths in comma-separated directives to targets.
///
/// The result starts with one directive for each given one. Further directives follow for moved
/// modules that would otherwise get another level than their released names do.
#[must_use]
pub fn to_targets(directives: &str) -> String {
    let mut filter: Vec<_> = directives.split(',').map(Directive::parse).collect();
    let given = filter.len();
    for (released, path) in MOVED {
        let (released, target) = (format!("{BROKER}{released}"), format!("{BROKER}{path}"));
        let wanted = level_of(&filter[..given], |it| it.selects(&released, &target));
        if level_of(&filter, |it| target.starts_with(it.prefix())) != wanted {
            filter.push(Directive { released, target, rest: format!("={wanted}") });
        }
    }
    filter.into_iter().map(|it| it.target + &it.rest).collect::<Vec<_>>().join(",")
}

/// Rewrites the targets in comma-separated directives to public paths.
#[must_use]
pub fn to_public_paths(directives: &str) -> String {
    let to_public = CRATES.map(|(public, target)| (target, public));
    let rewrite = |it: Directive| replace_prefix(&it.released, &to_public) + &it.rest;
    directives.split(',').map(Directive::parse).map(rewrite).collect::<Vec<_>>().join(",")
}

struct Directive {
    /// The target that the name had when it was released.
    released: String,
    target: String,
    /// The span, the fields and the level, as given.
    rest: String,
}

impl Directive {
    fn parse(text: &str) -> Self {
        let text = text.trim();
        let (name, rest) = text.split_at(text.find(['[', '=']).unwrap_or(text.len()));
        let name = replace_module(&replace_prefix(name, &CRATES), ALIASES);
        let released = replace_module(&name, MOVED.iter().map(|&(old, new)| (new, old)));
        let target = replace_module(&released, MOVED.iter().copied());
        Self { released, target, rest: rest.to_owned() }
    }

    /// Whether this is a level without a target, such as `info`.
    fn is_default(&self) -> bool {
        self.rest.is_empty() && self.target.parse::<LevelFilter>().is_ok()
    }

    /// The directive applies to the targets that start with this.
    fn prefix(&self) -> &str {
        if self.is_default() { "" } else { &self.target }
    }

    /// `None` if the directive is empty or malformed, or selects spans or fields.
    fn level(&self) -> Option<LevelFilter> {
        match self.rest.as_str() {
            "" if self.target.is_empty() => None,
            "" => Some(self.target.parse().unwrap_or(LevelFilter::TRACE)),
            rest => rest.strip_prefix('=')?.parse().ok(),
        }
    }

    /// Whether the directive names a moved module or one of its parents, before or after the move.
    fn selects(&self, released: &str, target: &str) -> bool {
        let module = self.released.strip_prefix(BROKER);
        let is_later_parent = module.is_some_and(|module| PARENTS_OF_MOVED.contains(&module));
        released.starts_with(&self.released)
            || (target.starts_with(self.prefix()) && !is_later_parent)
    }
}

/// The level of the most specific directive that applies. Of equal ones, the last counts.
fn level_of(directives: &[Directive], applies: impl Fn(&Directive) -> bool) -> LevelFilter {
    let directives = directives.iter().filter(|it| applies(it));
    let levels = directives.filter_map(|it| Some((it.prefix().len(), it.level()?)));
    levels.max_by_key(|(length, _)| *length).map_or(LevelFilter::OFF, |(_, level)| level)
}

fn replace_prefix(name: &str, prefixes: &[(&str, &str)]) -> String {
    let replace = |(from, to): &(&str, &str)| Some(format!("{to}{}", name.strip_prefix(from)?));
    prefixes.iter().find_map(replace).unwrap_or_else(|| name.to_owned())
}

/// Replaces the innermost broker module that contains `target` and has a replacement.
fn replace_module<'a>(
    target: &str,
    modules: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> String {
    let matches = modules.into_iter().filter_map(|(from, to)| {
        let rest = target.strip_prefix(BROKER)?.strip_prefix(from)?;
        (rest.is_empty() || rest.starts_with("::")).then_some((to, rest))
    });
    let innermost = matches.min_by_key(|(_, rest)| rest.len());
    innermost.map_or_else(|| target.to_owned(), |(to, rest)| format!("{BROKER}{to}{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_paths_and_targets_translate_both_ways() {
        let public = "info,ottla=warn,ottla::node::check=debug,ottla::client::cluster=trace,\
                      ottla_cli=off,ottla_core::config=debug,quinn=error";
        let targets = "info,ottla=warn,ottla_broker::node::check=debug,ottla_client::cluster=trace,\
                       ottla_cli=off,ottla_core::config=debug,quinn=error";
        assert_eq!(to_targets(public), targets);
        assert_eq!(to_targets(targets), targets);
        assert_eq!(to_public_paths(targets), public);
        assert_eq!(to_targets(""), "");
    }

    #[test]
    fn a_moved_module_keeps_its_released_names() {
        let target = "ottla_broker::api::pipeline::handler=debug";
        for name in ["ottla::api::handler=debug", "ottla_broker::api::handler=debug", target] {
            assert_eq!(to_targets(name), target);
        }
        assert_eq!(to_public_paths(target), "ottla::api::handler=debug");
        let fields = "ottla_broker::api::pipeline::handler[{peer}]=debug";
        assert_eq!(to_targets("ottla::api::handler[{peer}]=debug"), fields);
    }

    #[test]
    fn a_name_selects_its_released_modules_and_no_others() {
        let tier = "info,ottla_broker::tiering::tier=debug,ottla_broker::tasks::tier_writer=debug";
        assert_eq!(to_targets("info,ottla::tier=debug"), tier);
        let tasks = "info,ottla_broker::tasks=off,ottla_broker::tasks::tier_writer=info";
        assert_eq!(to_targets("info,ottla::tasks=off"), tasks);
        assert_eq!(to_targets("ottla::control=debug"), "ottla_broker::control=debug");
        let cleaner = "ottla_broker::tasks::storage::cleaner=debug";
        assert_eq!(to_targets("ottla::node::cleaner=debug"), cleaner);
    }

    /// `to_targets` must decide a parent's level before those of the modules in it.
    #[test]
    fn moved_modules_are_sorted_by_path() {
        assert!(MOVED.is_sorted_by_key(|(_, path)| path));
    }
}
