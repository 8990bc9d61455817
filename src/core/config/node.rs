//! The node's file: TOML with Kafka's names, checked as a whole before anything starts.
//!
//! A name may be written quoted (`"log.retention.ms" = 1`), dotted (`log.retention.ms = 1`) or as a
//! table (`[log.retention]` and `ms = 1`): tables are flattened to dotted names. The few keys whose
//! name continues another's, such as `max.connections` and `max.connections.per.ip`, need quotes
//! when both are set, since TOML cannot hold a value and a table under one name.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{
    alter::{AlterError, check_topic_lags},
    broker::BrokerConfig,
    checks::audit::is_unused_in_file,
    definition::Scope,
    host_name::canonical_host_name,
    keys::{
        canonical_name, definition,
        log::MIN_LAG,
        nearest,
        replication::{FETCH_WAIT, SOCKET_TIMEOUT},
    },
    layers::{BrokerLayers, Layer, TopicLayers},
    listener::{Listener, ListenerError, ListenerSet, split_address},
    sources::{SettingError, toml_hint},
    subsystems::{
        http::{
            COUNT_MAP_ENTRIES, OPERATOR_ADDRESS, REGISTRY_ADDRESS, REGISTRY_ENABLED, is_enabled,
        },
        node::{BROKER_ID, FileSettings, LogFormat},
        peers,
    },
    topic::TopicConfig,
    units::{UnitError, convert_units},
    value::{InvalidReason, Value},
};
use crate::base::{NodeId, host_port};

/// A node's static configuration: its identity, listeners and directories.
#[derive(Clone, PartialEq)]
pub struct NodeConfig {
    /// `node.id`.
    pub node_id: NodeId,
    /// `log.dirs`, or `log.dir`: one or more directories for data. If the metadata is in one of them, it
    /// is the first here.
    pub data_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`, if that is for the metadata alone.
    pub metadata_dir: Option<PathBuf>,
    /// `listeners`, without the controller listeners.
    pub listeners: Vec<Listener>,
    /// `advertised.listeners`: what clients are told. A port of 0 stands for the one that was
    /// bound.
    pub advertised_listeners: Vec<Listener>,
    /// `ottla.cluster.listener`: where other nodes connect.
    pub cluster_listener: Address,
    /// `ottla.cluster.advertised.listener`: what other nodes are told.
    pub cluster_advertised_listener: Address,
    /// `ottla.cluster.tls.*`: what this node shows to others, and whom it trusts.
    pub cluster_tls: Option<ClusterTls>,
    /// `ottla.cluster.keep.alive.ms`.
    pub cluster_keep_alive: Duration,
    /// `ottla.cluster.idle.timeout.ms`.
    pub cluster_idle_timeout: Duration,
    /// `ottla.cluster.failure.detector.timeout.ms`; zero for never.
    pub cluster_suspicion_timeout: Duration,
    /// `ottla.http.listener`: health and metrics; `None` for not at all.
    pub http_listener: Option<Address>,
    /// `ottla.seeds`: nodes to join.
    pub seeds: Vec<Address>,
    /// `ottla.quorum.voters.target`; 0 for none.
    pub voters_target: usize,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// `ottla.log.level`: directives for the node's own log.
    pub log_level: String,
    /// `ottla.log.format`.
    pub log_format: LogFormat,
    /// Everything that the file sets, as the static layer of [`BrokerLayers`].
    pub settings: BTreeMap<String, String>,
    /// What is worth telling whoever wrote the file, though it does not stop the start.
    pub warnings: Vec<Warning>,
}

/// Shows the settings, from which the other fields are derived, without their passwords.
impl fmt::Debug for NodeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings = self.settings.iter().map(|(key, value)| {
            let is_public = definition(Scope::Broker, key).is_some_and(|key| !key.is_sensitive());
            (key, if is_public { value.as_str() } else { "[hidden]" })
        });
        f.debug_struct("NodeConfig")
            .field("node_id", &self.node_id)
            .field("settings", &settings.collect::<BTreeMap<_, _>>())
            .finish_non_exhaustive()
    }
}

/// A host and a port. The host is empty for every address of the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Host name or address, IPv6 without brackets.
    pub host: String,
    /// The port; 0 for any that is free.
    pub port: u16,
}

/// The files of the cluster plane's TLS, all three in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterTls {
    /// The certificates that are trusted.
    pub ca: PathBuf,
    /// This node's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_port(&self.host, self.port))
    }
}

/// A key of the file that does nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {name} is accepted for compatibility, but Ottla does not use it")]
pub struct Warning {
    /// The key.
    pub name: String,
    /// Where it stands.
    pub line: usize,
}

/// Why a node's file is refused.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// It cannot be read.
    #[error("cannot read {}", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// It is not TOML.
    #[error("not valid TOML{}:\n{source}", toml_hint(.source))]
    Malformed {
        /// Where and why.
        source: toml::de::Error,
    },
    /// Keys in it are wrong; all of them are listed.
    #[error("{}", list(.0))]
    Invalid(Vec<Problem>),
    /// Every invalid setting of a node's file, variables and overrides, each with its source.
    #[error("{}", list(.0))]
    Settings(Vec<SettingError>),
}

/// A key that is wrong.
#[derive(Debug, thiserror::Error)]
#[error("{}{name}: {reason}", .line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct Problem {
    /// The key.
    pub name: String,
    /// Where it stands; `None` for one that is not in the file.
    pub line: Option<usize>,
    /// What is wrong with it.
    pub reason: ProblemReason,
}

/// What is wrong with a key.
#[derive(Debug, thiserror::Error)]
pub enum ProblemReason {
    /// There is no such key.
    #[error("unknown key{}", .nearest.map(|one| format!("; did you mean {one}?")).unwrap_or_default())]
    Unknown {
        /// A name that may have been meant.
        nearest: Option<&'static str>,
    },
    /// It is a topic's key.
    #[error(
        "is a topic-level key{}",
        .broker_key.map(|one| format!("; for all topics set {one}")).unwrap_or_default()
    )]
    TopicKey {
        /// The broker's key for the same.
        broker_key: Option<&'static str>,
    },
    /// The value is not one of the key's.
    #[error("{0}")]
    Invalid(#[from] InvalidReason),
    /// TOML has types that no key has.
    #[error("must be a string, a number, a boolean or a list of strings")]
    WrongKind,
    /// The same key in two spellings.
    #[error("is set twice")]
    Twice,
    /// It must be set.
    #[error("must be set")]
    Missing,
    /// A listener is malformed.
    #[error(transparent)]
    Listener(#[from] ListenerError),
    /// An address is malformed.
    #[error("must be of the form HOST:PORT")]
    Address,
    /// Another key asks for it.
    #[error("must be set because {0} is set")]
    MissingBeside(&'static str),
    /// Two keys contradict each other.
    #[error(transparent)]
    Conflict(#[from] AlterError),
    /// Too small beside another key.
    #[error("must be at least {other} ({least})")]
    BelowOther {
        /// The other key.
        other: &'static str,
        /// Its value.
        least: i64,
    },
    /// A time that is neither positive nor -1.
    #[error("must be at least 1, or -1 for no limit")]
    NoTime,
    /// The value's unit does not fit the key.
    #[error(transparent)]
    Unit(#[from] UnitError),
}

fn list<T: ToString>(problems: &[T]) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// A setting of a TOML file.
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) text: Option<String>,
    pub(super) line: usize,
}

impl NodeConfig {
    fn file_settings(&self) -> FileSettings {
        FileSettings::resolve(self.layers(&(), &()))
    }

    /// The directory with the metadata.
    #[must_use]
    pub fn metadata_home(&self) -> &Path {
        self.metadata_dir.as_ref().unwrap_or(&self.data_dirs[0])
    }

    /// `ottla.quorum.election.timeout.ms`.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        millis(self.file_settings().election_timeout_ms)
    }

    /// `ottla.log.journal.bytes`.
    #[must_use]
    pub fn journal_bytes(&self) -> u64 {
        u64::try_from(self.file_settings().journal_bytes).unwrap_or(0)
    }

    /// `ottla.cluster.replica.connections`; 0 to derive it from the number of cores.
    #[must_use]
    pub fn replica_connections(&self) -> u8 {
        u8::try_from(self.file_settings().replica_connections).unwrap_or(0)
    }

    /// `ottla.registry.listener`, if this node runs the Schema Registry.
    #[must_use]
    pub fn registry_listener(&self) -> Option<Address> {
        let reader = Reader { file: &self.settings, lines: &BTreeMap::new() };
        address(&reader.text(REGISTRY_ADDRESS)?)
            .filter(|_| is_enabled(&self.settings, REGISTRY_ENABLED) && !self.is_controller_only())
    }

    /// `ottla.registry.protobuf.count.map.entries`.
    #[must_use]
    pub fn registry_counts_map_entries(&self) -> bool {
        is_enabled(&self.settings, COUNT_MAP_ENTRIES)
    }

    /// Reads and checks a TOML file, without the other sources that `ottla server` reads.
    pub fn load(path: &Path) -> Result<Self, LoadError> {
        let text = std::fs::read(path)
            .and_then(|bytes| crate::base::text::decode_file(&bytes))
            .map_err(|source| LoadError::Unreadable { path: path.to_owned(), source })?;
        Self::from_toml(&text)
    }

    /// Checks the text of a file.
    pub fn from_toml(text: &str) -> Result<Self, LoadError> {
        let found = parse_toml(text).map_err(|source| LoadError::Malformed { source })?;
        let mut settings = BTreeMap::new();
        let mut lines = BTreeMap::new();
        let mut problems = Vec::new();
        for one in found {
            let line = one.line;
            match check_setting(&one.name, one.text.as_deref()) {
                Ok(_) if lines.contains_key(&one.name) => problems.push(Problem {
                    name: one.name,
                    line: Some(line),
                    reason: ProblemReason::Twice,
                }),
                Ok(text) => {
                    lines.insert(one.name.clone(), line);
                    settings.insert(one.name, text);
                }
                Err(reason) => problems.push(Problem { name: one.name, line: Some(line), reason }),
            }
        }
        Self::assemble(settings, &lines, problems)
    }

    /// Checks settings that did not come from a file, such as those of `ottla dev`.
    pub fn from_settings(settings: BTreeMap<String, String>) -> Result<Self, LoadError> {
        let mut problems = Vec::new();
        let mut canonical = BTreeMap::new();
        for (name, text) in settings {
            let name = canonical_name(&name).to_owned();
            let reason = match check_setting(&name, Some(&text)) {
                Ok(text) => canonical.insert(name.clone(), text).map(|_| ProblemReason::Twice),
                Err(reason) => Some(reason),
            };
            problems.extend(reason.map(|reason| Problem { name, line: None, reason }));
        }
        Self::assemble(canonical, &BTreeMap::new(), problems)
    }

    /// The layers of a broker with this file as their ground.
    pub fn layers<'a>(
        &'a self,
        broker: &'a dyn Layer,
        cluster_default: &'a dyn Layer,
    ) -> BrokerLayers<'a> {
        BrokerLayers { broker, cluster_default, file: &self.settings }
    }

    /// A configuration for further checks of `settings` that are invalid. Defaults replace the
    /// values without which there is none. A node must not start with it.
    pub(super) fn approximate(mut settings: BTreeMap<String, String>) -> Option<Self> {
        let lines = BTreeMap::new();
        let mut problems = Vec::new();
        Reader { file: &settings, lines: &lines }.read(&mut problems);
        for Problem { name, reason, .. } in problems {
            match reason {
                ProblemReason::Missing => drop(settings.insert(name, "0".to_owned())),
                ProblemReason::Listener(_) => {
                    settings.retain(|key, _| !ListenerSet::KEYS.contains(&key.as_str()));
                }
                _ => drop(settings.remove(&name)),
            }
        }
        let config = Reader { file: &settings, lines: &lines }.read(&mut Vec::new())?;
        Some(Self { settings, ..config })
    }

    pub(super) fn assemble(
        mut settings: BTreeMap<String, String>,
        lines: &BTreeMap<String, usize>,
        mut problems: Vec<Problem>,
    ) -> Result<Self, LoadError> {
        for default in super::defaults::fitted(&settings) {
            settings.insert(default.key.to_owned(), default.value);
        }
        // The invalid values are left out, so that one run also reports the problems of the rest.
        let reader = Reader { file: &settings, lines };
        let config = reader.read(&mut problems);
        reader.check_together(&mut problems);
        let warnings = lines
            .iter()
            .filter(|(name, _)| is_unused_in_file(reader.layers(), name))
            .map(|(name, line)| Warning { name: name.clone(), line: *line })
            .collect();
        problems.sort_by_key(|one| one.line);
        match config {
            Some(config) if problems.is_empty() => {
                // Clients of Kafka's that read the id read either name.
                for name in [FileSettings::NAMES.node_id, BROKER_ID] {
                    settings.insert(name.to_owned(), config.node_id.to_string());
                }
                Ok(Self { settings, warnings, ..config })
            }
            _ => Err(LoadError::Invalid(problems)),
        }
    }
}

/// The settings of a TOML file, ordered by line.
pub(super) fn parse_toml(text: &str) -> Result<Vec<Setting>, toml::de::Error> {
    let line_ends: Vec<_> = text.match_indices('\n').map(|(at, _)| at).collect();
    let mut found = Vec::new();
    flatten("", DeTable::parse(text)?.get_ref(), &line_ends, &mut found);
    found.sort_by_key(|one| one.line);
    Ok(found)
}

/// Turns tables into dotted names and values into text.
fn flatten(prefix: &str, table: &DeTable<'_>, line_ends: &[usize], found: &mut Vec<Setting>) {
    for (key, value) in table {
        let name = match prefix {
            "" => key.get_ref().to_string(),
            prefix => format!("{prefix}.{}", key.get_ref()),
        };
        if let DeValue::Table(inner) = value.get_ref() {
            flatten(&name, inner, line_ends, found);
            continue;
        }
        // A full name is also valid inside `[ottla]`, where lines from the docs and the CLI get pasted.
        let name =
            name.strip_prefix("ottla.").filter(|rest| rest.starts_with("ottla.")).unwrap_or(&name);
        let name = canonical_name(name).to_owned();
        let line = 1 + line_ends.partition_point(|end| *end < key.span().start);
        found.push(Setting { name, text: text_of(value), line });
    }
}

/// The text of a value; `None` for a kind that no key has.
fn text_of(value: &Spanned<DeValue<'_>>) -> Option<String> {
    match value.get_ref() {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => Some(number.to_string()),
            Err(_) => Some(number.to_string()),
        },
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        DeValue::Array(elements) => {
            let texts: Option<Vec<String>> = elements
                .iter()
                .map(|one| match one.get_ref() {
                    DeValue::Array(_) => None,
                    _ => text_of(one),
                })
                .collect();
            texts.map(|texts| texts.join(","))
        }
        DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}

/// Validates a setting and returns its value with any unit converted. `text` is `None` for a TOML
/// type that no key has.
pub(super) fn check_setting(name: &str, text: Option<&str>) -> Result<String, ProblemReason> {
    let Some(key) = definition(Scope::Broker, name) else { return Err(unknown_key(name)) };
    let text = convert_units(name, text.ok_or(ProblemReason::WrongKind)?)?;
    key.parse(&text)?;
    Ok(text)
}

/// Why `name` is not a broker key, with the nearest one.
pub(super) fn unknown_key(name: &str) -> ProblemReason {
    if definition(Scope::Topic, name).is_some() {
        let broker_key = super::keys::broker_synonyms(name).first().map(|one| one.0);
        return ProblemReason::TopicKey { broker_key };
    }
    let name = name.to_lowercase();
    let after_listener = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    let key = after_listener.map_or(&*name, |(_, key)| key);
    ProblemReason::Unknown { nearest: nearest(Scope::Broker, key) }
}

/// Reads the fields of [`NodeConfig`] from what the file sets.
struct Reader<'a> {
    file: &'a BTreeMap<String, String>,
    lines: &'a BTreeMap<String, usize>,
}

impl Reader<'_> {
    fn layers(&self) -> BrokerLayers<'_> {
        BrokerLayers { broker: &(), cluster_default: &(), file: self.file }
    }

    fn problem(&self, name: &str, reason: impl Into<ProblemReason>) -> Problem {
        let line = self.lines.get(name).copied();
        Problem { name: name.to_owned(), line, reason: reason.into() }
    }

    fn read(&self, problems: &mut Vec<Problem>) -> Option<NodeConfig> {
        let settings = FileSettings::resolve(self.layers());
        let node_id = self.node_id(settings.node_id, problems);
        let listeners = self.listeners(problems);
        let cluster = self.address(peers::ADDRESS, problems);
        let cluster_advertised = self.address(peers::ADVERTISED_ADDRESS, problems);
        let cluster_tls = self.cluster_tls(problems);
        let http_listener = self.address(OPERATOR_ADDRESS, problems);
        if self.text(REGISTRY_ADDRESS).as_deref().and_then(address).is_none() {
            problems.push(self.problem(REGISTRY_ADDRESS, ProblemReason::Address));
        }
        let (listeners, advertised_listeners) = listeners?;
        let cluster_listener = cluster?;
        let mut data_dirs: Vec<_> =
            settings.log_dirs.into_iter().flatten().map(PathBuf::from).collect();
        let mut metadata_dir = settings.metadata_dir.map(PathBuf::from);
        if let Some(at) = data_dirs.iter().position(|dir| Some(dir) == metadata_dir.as_ref()) {
            data_dirs[..=at].rotate_right(1);
            metadata_dir = None;
        }
        Some(NodeConfig {
            node_id: node_id?,
            data_dirs,
            metadata_dir,
            listeners,
            advertised_listeners,
            cluster_advertised_listener: match cluster_advertised {
                Some(address) => address,
                None => advertisable(cluster_listener.clone()),
            },
            cluster_listener,
            cluster_tls,
            cluster_keep_alive: millis(settings.keep_alive_ms),
            cluster_idle_timeout: millis(settings.idle_timeout_ms),
            cluster_suspicion_timeout: millis(settings.failure_detector_timeout_ms),
            http_listener,
            // Those that are no addresses were refused by the key's validator.
            seeds: settings.seeds.iter().filter_map(|text| address(text)).collect(),
            voters_target: usize::try_from(settings.voters_target).unwrap_or(0),
            rack: settings.rack,
            log_level: settings.log_level,
            log_format: settings.log_format,
            settings: BTreeMap::new(),
            warnings: Vec::new(),
        })
    }

    fn node_id(&self, number: Option<i32>, problems: &mut Vec<Problem>) -> Option<NodeId> {
        let name = FileSettings::NAMES.node_id;
        let id = number.and_then(|number| u32::try_from(number).ok()).map(NodeId);
        let was_refused = problems.iter().any(|one| one.name == name);
        if id.is_none() && !was_refused {
            problems.push(self.problem(name, ProblemReason::Missing));
        }
        id
    }

    /// The client listeners and their advertised addresses.
    fn listeners(&self, problems: &mut Vec<Problem>) -> Option<(Vec<Listener>, Vec<Listener>)> {
        let set = ListenerSet::parse(self.layers());
        let set = set.map_err(|(key, error)| problems.push(self.problem(key, error))).ok()?;
        let advertised = set.advertised_with_host_names();
        Some((set.listeners, advertised))
    }

    fn address(&self, key: &str, problems: &mut Vec<Problem>) -> Option<Address> {
        let text = self.text(key).filter(|text| !text.is_empty())?;
        let address = address(&text);
        if address.is_none() {
            problems.push(self.problem(key, ProblemReason::Address));
        }
        address
    }

    /// All of the three files, or none.
    fn cluster_tls(&self, problems: &mut Vec<Problem>) -> Option<ClusterTls> {
        const KEYS: [&str; 3] = [peers::TLS_CA, peers::TLS_CERT, peers::TLS_KEY];
        let found = KEYS.map(|key| self.text(key).filter(|text| !text.is_empty()));
        let set = KEYS.iter().zip(&found).find(|(_, text)| text.is_some()).map(|(key, _)| *key);
        for (key, text) in KEYS.iter().zip(&found) {
            if let (Some(set), None) = (set, text) {
                problems.push(self.problem(key, ProblemReason::MissingBeside(set)));
            }
        }
        let [ca, certificate, key] = found.map(|text| text.map(PathBuf::from));
        Some(ClusterTls { ca: ca?, certificate: certificate?, key: key? })
    }

    fn text(&self, key: &str) -> Option<String> {
        self.layers().find(key).value.and_then(|value| value.as_text().map(str::to_owned))
    }

    fn number(&self, key: &str) -> i64 {
        let value = self.layers().find(key).value;
        value.as_ref().and_then(Value::as_integer).unwrap_or_default()
    }

    /// Checks keys against each other, as Kafka does at its start.
    fn check_together(&self, problems: &mut Vec<Problem>) {
        let layers = TopicLayers { topic: &(), broker: self.layers() };
        let topic = TopicConfig::resolve(layers);
        if let Err(conflict) = check_topic_lags(&topic) {
            problems.push(self.problem(MIN_LAG, conflict));
        }
        if topic.retention_ms == 0 {
            let name = layers.find(TopicConfig::NAMES.retention_ms).name;
            problems.push(self.problem(name, ProblemReason::NoTime));
        }
        let broker_key = BrokerConfig::NAMES;
        let node_key = FileSettings::NAMES;
        for (key, other) in [
            (broker_key.group_max_session_timeout_ms, broker_key.group_min_session_timeout_ms),
            (node_key.idle_timeout_ms, node_key.keep_alive_ms),
            (broker_key.replica_lag_time_max_ms, FETCH_WAIT),
            (SOCKET_TIMEOUT, FETCH_WAIT),
        ] {
            let least = self.number(other);
            if self.number(key) < least {
                problems.push(self.problem(key, ProblemReason::BelowOther { other, least }));
            }
        }
        // A stall that the quorum tolerates must neither close its connections nor expire every
        // lease. The default is exempt, so that files without the key stay valid.
        if self.file.contains_key(node_key.election_timeout_ms) {
            let other = node_key.election_timeout_ms;
            let least = self.number(other);
            for key in [broker_key.broker_session_timeout_ms, node_key.idle_timeout_ms] {
                if self.number(key) < least {
                    problems.push(self.problem(key, ProblemReason::BelowOther { other, least }));
                }
            }
        }
        let broker = BrokerConfig::resolve(self.layers());
        let least = i64::from(broker.socket_request_max_bytes);
        if (1..least).contains(&broker.queued_max_request_bytes) {
            let other = broker_key.socket_request_max_bytes;
            let reason = ProblemReason::BelowOther { other, least };
            problems.push(self.problem(broker_key.queued_max_request_bytes, reason));
        }
    }
}

fn millis(value: i32) -> Duration {
    Duration::from_millis(u64::try_from(value).unwrap_or(0))
}

fn address(text: &str) -> Option<Address> {
    split_address(text).map(|(host, port)| Address { host, port })
}

/// What other nodes can connect to, where the address listened on is not for that.
fn advertisable(address: Address) -> Address {
    match address.host.as_str() {
        "" | "0.0.0.0" | "::" => Address { host: canonical_host_name(), ..address },
        _ => address,
    }
}
