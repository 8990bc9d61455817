//! Rules that a broker's settings must satisfy beyond the type and range of each key.
//!
//! The same rules apply in three places: to the file at startup ([`check_startup`]), to a dynamic
//! change ([`check_change`]) and to stored values ([`in_effect`]). A stored value can break a rule
//! if an older release accepted it, or if the file has changed since. It is then ignored, and
//! `audit` reports it.

use super::security;
use crate::config::{
    alter::{AlterError, Change, Changed, Target, check_lags},
    broker::{BrokerConfig, parse_connection_override},
    keys::log::{MAX_LAG, MIN_LAG, RETENTION},
    layers::{BrokerLayers, Layer},
    listener::{ListenerError, ListenerSet},
    node::NodeConfig,
    subsystems::{authorizer::STANDARD_AUTHORIZER, node::FileSettings, roles::ProcessRoles},
    value::{InvalidReason, Value},
};

const CLEANER_BUFFER: &str = BrokerConfig::NAMES.log_cleaner_dedupe_buffer_size_bytes;
const CLEANER_THREADS: &str = BrokerConfig::NAMES.log_cleaner_threads;
const OVERRIDES: &str = BrokerConfig::NAMES.max_connections_per_ip_overrides;

const VOTERS_TARGET: &str = FileSettings::NAMES.voters_target;
const CLEANER_BYTES_PER_THREAD: i64 = 1 << 20;
/// Each listener takes a file descriptor and a place in the broker's registration.
const LISTENERS_MAX: usize = 256;

/// A broken rule.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Violation {
    /// A value is out of range.
    #[error(transparent)]
    Value(#[from] AlterError),
    /// The cleaner's buffer is too small for its threads.
    #[error(
        "{CLEANER_BUFFER} ({bytes}) must be at least 1 MiB for each of {CLEANER_THREADS} \
         ({threads})"
    )]
    CleanerBuffer {
        /// The size of the buffer.
        bytes: i64,
        /// The number of threads.
        threads: i64,
    },
    /// A per-address connection limit is malformed.
    #[error("{OVERRIDES}: {entry:?} is not of the form HOST:LIMIT, with a limit of at least 0")]
    ConnectionOverride {
        /// The malformed entry.
        entry: String,
    },
    /// The listeners are malformed or inconsistent.
    #[error("{key}: {error}")]
    Listener {
        /// The key to correct.
        key: &'static str,
        /// The problem.
        error: ListenerError,
    },
    /// There are only controller listeners.
    #[error(
        "{key}: a broker needs a client listener, but only controller listeners are defined; add \
         one that is not in controller.listener.names, or set process.roles=controller"
    )]
    NoClientListener {
        /// The key to correct.
        key: &'static str,
    },
    /// There are too many client listeners.
    #[error("listeners: a node can have at most {LISTENERS_MAX} client listeners")]
    TooManyListeners,
    /// `authorizer.class.name` names a class other than Kafka's standard authorizer.
    #[error("authorizer.class.name: Ottla cannot load Java classes. Use {STANDARD_AUTHORIZER}")]
    UnknownAuthorizer,
    /// A key restricts clients, but `authorizer.class.name` is unset or empty.
    #[error(
        "{key}: has no effect without an authorizer, so every client could do everything. Set \
         authorizer.class.name to {STANDARD_AUTHORIZER}, or remove this key"
    )]
    WithoutAuthorizer {
        /// The key that needs an authorizer.
        key: &'static str,
    },
    /// An entry of `super.users` is not a principal.
    #[error("super.users: {0}, and separate the entries with semicolons")]
    SuperUser(String),
    /// An entry of `ottla.audit.excluded.principals` is not a principal.
    #[error("ottla.audit.excluded.principals: {0}, and separate the entries with semicolons")]
    AuditExclusion(String),
    /// `ottla.bootstrap.scram.users` is malformed.
    #[error(
        "ottla.bootstrap.scram.users: must list at most 1,000 different users as \
         [MECHANISM:]NAME=PASSWORD, each in at most 1 KiB and separated by commas or line breaks"
    )]
    ScramUsers,
    /// The node has two sources for its certificate.
    #[error(
        "ottla.cluster.secret: cannot be combined with ottla.cluster.tls.ca, cert and key; remove \
         either the secret or those three keys"
    )]
    SecretAndCertificate,
    /// The node cannot authenticate to the other initial voters.
    #[error(
        "ottla.bootstrap.voters: lists other nodes, but this node cannot authenticate to them; set \
         ottla.cluster.secret to a secret from `ottla cert secret`, or set ottla.cluster.tls.ca, \
         cert and key"
    )]
    VotersWithoutCredentials,
    /// The node cannot find the other initial voters.
    #[error(
        "ottla.bootstrap.voters: lists other nodes, but ottla.seeds is empty; list their cluster \
         listeners there"
    )]
    VotersWithoutSeeds,
    /// A security setting would be ignored.
    #[error("{key}: {consequence}. Remove this key, and {}", super::security::remedy(.key))]
    Unenforced {
        /// The key.
        key: String,
        /// The consequence of ignoring it.
        consequence: &'static str,
    },
    /// A setting of the web console is malformed or missing.
    #[error("{key}: {problem}")]
    Console {
        /// The key to correct.
        key: &'static str,
        /// The problem.
        problem: String,
    },
    /// A dynamic setting would give a controller-only node a client listener.
    #[error(
        "listeners: a controller-only node cannot have a client listener; change process.roles \
         and listeners in its file, and restart it"
    )]
    ControllerWithClientListener,
    /// No broker could connect to this controller-only node.
    #[error(
        "process.roles: a controller-only node needs brokers, and nodes always authenticate each \
         other. Create a secret with `ottla cert secret` and set it as ottla.cluster.secret on \
         every node, or set ottla.cluster.tls.ca, cert and key"
    )]
    ControllerWithoutCredentials,
}

/// A condition on a few keys. Its check must read stored values only, because the effective values
/// depend on its result.
struct Rule {
    keys: &'static [&'static str],
    check: fn(BrokerLayers<'_>) -> Result<(), Violation>,
}

static RULES: [Rule; 5] = [
    Rule { keys: &[RETENTION], check: check_retention },
    Rule { keys: &[MIN_LAG, MAX_LAG], check: check_compaction_lags },
    Rule { keys: &[CLEANER_BUFFER, CLEANER_THREADS], check: check_cleaner_buffer },
    Rule { keys: &[OVERRIDES], check: check_connection_overrides },
    Rule { keys: ListenerSet::KEYS, check: check_listeners },
];

impl Rule {
    fn of(key: &str) -> Option<&'static Self> {
        RULES.iter().find(|rule| rule.keys.contains(&key))
    }

    fn is_set_in(&self, layer: &dyn Layer) -> bool {
        self.keys.iter().any(|key| layer.value(key).is_some())
    }

    /// Drops the dynamic layers that break the rule. A per-broker value wins a conflict with a
    /// cluster-wide default.
    fn in_effect<'a>(&self, layers: BrokerLayers<'a>) -> BrokerLayers<'a> {
        if !self.is_set_in(layers.broker) && !self.is_set_in(layers.cluster_default) {
            return layers;
        }
        let choices = [
            layers,
            BrokerLayers { cluster_default: &(), ..layers },
            BrokerLayers { broker: &(), ..layers },
        ];
        let valid = choices.into_iter().find(|choice| (self.check)(*choice).is_ok());
        valid.unwrap_or(BrokerLayers { broker: &(), cluster_default: &(), ..layers })
    }

    fn check_change(
        &self,
        target: Target,
        before: BrokerLayers<'_>,
        changes: &[Change],
    ) -> Result<(), Violation> {
        let mut own = changes.iter().filter(|one| self.keys.contains(&one.name.as_str()));
        if own.clone().next().is_none() {
            return Ok(());
        }
        let only_deletes = own.all(|one| one.value.is_none());
        // A stored value that is ignored anyway must not block a change to the other layer.
        let defaults = BrokerLayers { broker: &(), ..before };
        let changed;
        let after = if target == Target::Broker {
            changed = Changed { before: before.broker, changes };
            BrokerLayers { broker: &changed, ..self.in_effect(defaults) }
        } else {
            changed = Changed { before: before.cluster_default, changes };
            let broker = self.in_effect(before).broker;
            BrokerLayers { broker, cluster_default: &changed, ..before }
        };
        match (self.check)(after) {
            Err(_) if only_deletes && (self.check)(before).is_err() => Ok(()),
            outcome => outcome,
        }
    }
}

/// The layers from which `key` takes its value: those that break no rule of the key.
pub(in crate::config) fn in_effect<'a>(layers: BrokerLayers<'a>, key: &str) -> BrokerLayers<'a> {
    Rule::of(key).map_or(layers, |rule| rule.in_effect(layers))
}

/// Checks the stored values against the rule of `key`, if it has one.
pub(in crate::config) fn check_stored(
    layers: BrokerLayers<'_>,
    key: &str,
) -> Result<(), Violation> {
    Rule::of(key).map_or(Ok(()), |rule| (rule.check)(layers))
}

/// Returns every reason why a node must not start with this configuration.
#[must_use]
pub fn check_startup(config: &NodeConfig) -> Vec<Violation> {
    let layers = config.layers(&(), &());
    let rules = RULES.iter().map(|rule| (rule.check)(layers));
    let settings = config.settings.iter().map(|(name, text)| security::check_setting(name, text));
    let others = [
        crate::config::subsystems::authorizer::check(config),
        crate::config::subsystems::formation::check(config),
        crate::config::subsystems::console::check(config),
    ];
    rules.chain(settings).chain(others).filter_map(Result::err).collect()
}

/// Returns the rules that `changes` to the dynamic settings of `target` would break on a broker
/// whose layers are `before`. Only the rules of the changed keys are checked.
#[must_use]
pub fn check_change(
    target: Target,
    before: BrokerLayers<'_>,
    changes: &[Change],
) -> Vec<Violation> {
    if !matches!(target, Target::Broker | Target::ClusterDefault) {
        return Vec::new();
    }
    let rules = RULES.iter().map(|rule| rule.check_change(target, before, changes));
    let settings = changes
        .iter()
        .filter_map(|one| Some(security::check_setting(&one.name, one.value.as_deref()?)));
    let voters = changes.iter().map(|change| check_voters_target(target, change));
    let minimums = changes.iter().map(super::ranges::check_minimum);
    rules.chain(settings).chain(voters).chain(minimums).filter_map(Result::err).collect()
}

/// This is not a [`Rule`], because releases accepted any count in the file.
fn check_voters_target(target: Target, change: &Change) -> Result<(), Violation> {
    let Some(value) = change.value.as_deref().filter(|_| change.name == VOTERS_TARGET) else {
        return Ok(());
    };
    let cause = match value.trim().parse::<u32>() {
        _ if target == Target::Broker => "the quorum has one target, so set it for all brokers",
        Ok(0 | 1 | 3 | 5 | 7 | 9) => return Ok(()),
        _ => {
            "use 1, 3, 5, 7 or 9 voters, or 0 to disable automatic promotion; an even number \
             tolerates no more failures than the odd number below it"
        }
    };
    Err(AlterError::rule(VOTERS_TARGET, value, cause.to_owned()).into())
}

fn number(layers: BrokerLayers<'_>, key: &str) -> Option<i64> {
    layers.stored_value(key).as_ref().and_then(Value::as_integer)
}

/// As in Kafka, every negative time means no limit.
fn check_retention(layers: BrokerLayers<'_>) -> Result<(), Violation> {
    if number(layers, RETENTION) != Some(0) {
        return Ok(());
    }
    let reason = InvalidReason::OutOfRange { low: 1, high: i64::MAX, or: Some(-1) };
    Err(AlterError::InvalidValue { name: RETENTION.to_owned(), value: "0".to_owned(), reason }
        .into())
}

fn check_compaction_lags(layers: BrokerLayers<'_>) -> Result<(), Violation> {
    let low = number(layers, MIN_LAG).unwrap_or(0);
    let high = number(layers, MAX_LAG).unwrap_or(i64::MAX);
    Ok(check_lags((MIN_LAG, low), (MAX_LAG, high))?)
}

fn check_cleaner_buffer(layers: BrokerLayers<'_>) -> Result<(), Violation> {
    let bytes = number(layers, CLEANER_BUFFER).unwrap_or(0);
    let threads = number(layers, CLEANER_THREADS).unwrap_or(0);
    if bytes / threads.max(1) < CLEANER_BYTES_PER_THREAD {
        return Err(Violation::CleanerBuffer { bytes, threads });
    }
    Ok(())
}

fn check_connection_overrides(layers: BrokerLayers<'_>) -> Result<(), Violation> {
    let value = layers.stored_value(OVERRIDES);
    let mut entries = value.as_ref().and_then(Value::as_text).unwrap_or_default().split(',');
    match entries.find(|one| !one.trim().is_empty() && parse_connection_override(one).is_none()) {
        Some(entry) => Err(Violation::ConnectionOverride { entry: entry.trim().to_owned() }),
        None => Ok(()),
    }
}

fn check_listeners(layers: BrokerLayers<'_>) -> Result<(), Violation> {
    let set =
        ListenerSet::parse(layers).map_err(|(key, error)| Violation::Listener { key, error })?;
    if ProcessRoles::of_file(layers.file) == ProcessRoles::ControllerOnly {
        let is_hidden = set.listeners.is_empty();
        return if is_hidden { Ok(()) } else { Err(Violation::ControllerWithClientListener) };
    }
    if set.listeners.len() > LISTENERS_MAX {
        return Err(Violation::TooManyListeners);
    }
    if set.listeners.is_empty() {
        return Err(Violation::NoClientListener { key: "listeners" });
    }
    if set.advertised.is_empty() {
        return Err(Violation::NoClientListener { key: "advertised.listeners" });
    }
    Ok(())
}
