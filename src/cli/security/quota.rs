//! `quota`: set, list, remove and check client quotas.

use std::net::IpAddr;

use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use indicatif::HumanBytes;
use ottla_client::Client;
use ottla_core::security::{
    quota::{CLIENT_ID, Entity, IP, QuotaError, QuotaKind, USER},
    tenant,
};
use serde::Serialize;

use super::acl::doubtful;
use crate::common::{failure::Failure, output::Out};

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set quotas for a user, a client id, both, or a client address
    Set(Set),
    /// List quotas
    List(Selector),
    /// Remove quotas
    Remove(Remove),
    /// Show which quotas apply to a client, and where they are set
    Check(Check),
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Entity")]
pub(crate) struct Selector {
    /// User name, without the 'User:' prefix; ANONYMOUS for clients that do not authenticate
    #[arg(long, value_name = "NAME", conflicts_with = "default_user")]
    user: Option<String>,
    /// Each user that has no quota of its own
    #[arg(long)]
    default_user: bool,
    /// Client id
    #[arg(long, value_name = "ID", conflicts_with = "default_client_id")]
    client_id: Option<String>,
    /// Each client id that has no quota of its own
    #[arg(long)]
    default_client_id: bool,
    /// Client address
    #[arg(long, value_name = "ADDRESS", conflicts_with = "default_ip")]
    ip: Option<String>,
    /// Each address that has no quota of its own
    #[arg(long)]
    default_ip: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
#[command(next_help_heading = "Quotas")]
pub(crate) struct Values {
    /// Bytes per second that may be produced to each node, such as 500KB or 10MiB
    #[arg(long, value_name = "SIZE", value_parser = size)]
    producer_byte_rate: Option<f64>,
    /// Bytes per second that may be fetched from each node
    #[arg(long, value_name = "SIZE", value_parser = size)]
    consumer_byte_rate: Option<f64>,
    /// CPU time on each node, in percent of one core
    #[arg(long, value_name = "PERCENT")]
    request_percentage: Option<f64>,
    /// Partitions per second that may be created or deleted in the cluster
    #[arg(long, value_name = "RATE")]
    controller_mutation_rate: Option<f64>,
    /// New connections per second to each node; only for addresses
    #[arg(long, value_name = "RATE")]
    connection_creation_rate: Option<f64>,
}

#[derive(Debug, Args)]
pub(crate) struct Set {
    #[command(flatten)]
    selector: Selector,
    #[command(flatten)]
    values: Values,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The quotas to remove; all of the entity's rates if none is named
    #[arg(value_name = "QUOTA", value_parser = kinds())]
    kinds: Vec<QuotaKind>,
    #[command(flatten)]
    selector: Selector,
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    /// The client's user name, without the 'User:' prefix
    #[arg(long, value_name = "NAME", default_value = "ANONYMOUS")]
    user: String,
    /// The client's id; without it, one that has no quota of its own
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The client's address, to include its connection rate
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<IpAddr>,
}

fn kinds() -> impl TypedValueParser<Value = QuotaKind> {
    PossibleValuesParser::new(QuotaKind::RATES.map(QuotaKind::key))
        .try_map(|key| QuotaKind::from_key(&key).ok_or("unknown quota"))
}

/// Units of size, the largest first.
const UNITS: [(&str, f64); 9] = [
    ("TiB", (1_u64 << 40) as f64),
    ("TB", 1e12),
    ("GiB", (1_u64 << 30) as f64),
    ("GB", 1e9),
    ("MiB", (1_u64 << 20) as f64),
    ("MB", 1e6),
    ("KiB", 1024.0),
    ("KB", 1e3),
    ("B", 1.0),
];

/// Parses bytes per second, such as `1024`, `1.5MiB` or `10MB/s`.
pub(crate) fn size(text: &str) -> Result<f64, &'static str> {
    const EXPECTED: &str =
        "expected a number of bytes, optionally with KB, MB, GB, TB, KiB, MiB, GiB or TiB";
    let text = text.strip_suffix("/s").unwrap_or(text);
    let number = text.trim_end_matches(char::is_alphabetic);
    let factor = match &text[number.len()..] {
        "" => 1.0,
        // A lower-case b usually means bits.
        unit if unit.ends_with('b') && unit.starts_with(char::is_uppercase) => {
            return Err(EXPECTED);
        }
        unit => UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).ok_or(EXPECTED)?.1,
    };
    Ok((number.trim().parse::<f64>().map_err(|_| EXPECTED)? * factor).round())
}

/// A value with its unit. A size uses the largest unit that divides it.
pub(crate) fn format_value(kind: QuotaKind, value: f64) -> String {
    match kind {
        QuotaKind::ProducerByteRate | QuotaKind::ConsumerByteRate => {
            let unit = UNITS.into_iter().find(|(_, factor)| value % factor == 0.0);
            let (name, factor) = unit.unwrap_or(("B", 1.0));
            format!("{} {name}/s", value / factor)
        }
        QuotaKind::RequestPercentage => format!("{value} %"),
        QuotaKind::ControllerMutationRate => format!("{value} partitions/s"),
        QuotaKind::ConnectionCreationRate => format!("{value} connections/s"),
        QuotaKind::PartitionLimit => format!("{value} partitions"),
    }
}

fn usage(error: QuotaError) -> Failure {
    Failure::usage(match error {
        QuotaError::EmptyEntity => {
            "name an entity with --user, --client-id, --ip or one of their --default forms".into()
        }
        error => error.to_string(),
    })
}

/// A quota is set for a principal's name. With the ACL syntax it would never apply.
fn check_user(name: &str) -> Result<(), Failure> {
    name.strip_prefix("User:").map_or(Ok(()), |bare| {
        Err(Failure::usage(format!("give the user name without its type: --user {bare}")))
    })
}

impl Selector {
    fn entity(&self) -> Result<Entity, QuotaError> {
        let parts = [
            (USER, &self.user, self.default_user),
            (CLIENT_ID, &self.client_id, self.default_client_id),
            (IP, &self.ip, self.default_ip),
        ];
        let given = parts.into_iter().filter(|(_, name, is_default)| name.is_some() || *is_default);
        Entity::from_parts(given.map(|(entity_type, name, _)| (entity_type, name.as_deref())))
    }
}

pub(crate) async fn run(
    command: QuotaCommand,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    match command {
        QuotaCommand::Set(args) => set(&args, client, out).await,
        QuotaCommand::List(selector) => list(&selector, client, out).await,
        QuotaCommand::Remove(args) => remove(&args, client, out).await,
        QuotaCommand::Check(args) => check(&args, client, out).await,
    }
}

async fn set(args: &Set, client: &Client, out: &mut Out) -> Result<(), Failure> {
    args.selector.user.as_deref().map_or(Ok(()), check_user)?;
    let (entity, values) = (args.selector.entity().map_err(usage)?, &args.values);
    entity.check_names().map_err(|error| doubtful(&error))?;
    let mut changes = vec![
        (QuotaKind::ProducerByteRate, values.producer_byte_rate),
        (QuotaKind::ConsumerByteRate, values.consumer_byte_rate),
        (QuotaKind::RequestPercentage, values.request_percentage),
        (QuotaKind::ControllerMutationRate, values.controller_mutation_rate),
        (QuotaKind::ConnectionCreationRate, values.connection_creation_rate),
    ];
    changes.retain(|(_, value)| value.is_some());
    let mut rows = Vec::new();
    for (kind, value) in changes.iter().filter_map(|(kind, value)| Some((*kind, (*value)?))) {
        entity.kind(kind.key()).and_then(|kind| kind.check(value)).map_err(usage)?;
        rows.push(Row::new(kind, Some((entity.clone(), value))));
    }
    client.alter_quotas(&entity, &changes).await?;
    print(&rows, out)
}

/// Lists the entities that have all the selected parts.
async fn list(selector: &Selector, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let wanted = match selector.entity() {
        Err(QuotaError::EmptyEntity) => Vec::new(),
        entity => entity.map_err(usage)?.parts(),
    };
    let (quotas, mut rows) = (client.describe_quotas().await?, Vec::new());
    for (entity, values) in quotas.by_entity() {
        let row = |(kind, value)| Row::new(kind, Some((entity.clone(), value)));
        rows.extend(values.into_iter().map(row));
    }
    rows.extend(quotas.storage_limits().map(|(name, bytes)| Row::storage_limit(name, bytes)));
    rows.retain(|row| {
        let parts = row.entity.as_ref().map(Entity::parts).unwrap_or_default();
        wanted.iter().all(|part| parts.contains(part))
    });
    rows.sort_by(|one, other| one.entity.cmp(&other.entity));
    print(&rows, out)
}

async fn remove(args: &Remove, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let entity = args.selector.entity().map_err(usage)?;
    let quotas = client.describe_quotas().await?;
    let kinds = entity.kinds().iter().copied();
    let rows: Vec<_> = kinds
        .filter(|kind| args.kinds.is_empty() || args.kinds.contains(kind))
        .filter_map(|kind| Some(Row::new(kind, Some((entity.clone(), quotas.get(&entity, kind)?)))))
        .collect();
    if rows.is_empty() {
        return Err(Failure::NoSuchQuota);
    }
    let changes: Vec<_> = rows.iter().filter_map(|row| Some((row.kind?, None))).collect();
    client.alter_quotas(&entity, &changes).await?;
    out.note("Removed:")?;
    print(&rows, out)
}

async fn check(args: &Check, client: &Client, out: &mut Out) -> Result<(), Failure> {
    check_user(&args.user)?;
    let quotas = client.describe_quotas().await?;
    let client_id = args.client_id.as_deref().unwrap_or_default();
    let rows = QuotaKind::RATES.into_iter().filter_map(|kind| {
        let applied = match kind {
            QuotaKind::ConnectionCreationRate => quotas.for_address(args.ip?),
            _ => quotas.for_client(kind, &args.user, client_id),
        };
        Some(Row::new(kind, applied))
    });
    let columns = ["quota", "value", "set for", "shared by"];
    out.rows(&rows.collect::<Vec<_>>(), &columns, |row| {
        let shared_by = match &row.entity {
            None => "-",
            Some(Entity::Ip(_)) => "this address",
            Some(Entity::Client { client_id: None, .. }) => "all clients of this user",
            Some(Entity::Client { user: None, .. }) => "all users with this client id",
            Some(Entity::Client { .. }) => "this user's clients with this id",
        };
        vec![row.quota.to_owned(), row.value_cell(), row.entity_cell(), shared_by.to_owned()]
    })
}

/// One quota. If none applies, the entity and the value are `None`.
#[derive(Serialize)]
struct Row {
    #[serde(serialize_with = "serialize_entity")]
    entity: Option<Entity>,
    quota: &'static str,
    value: Option<f64>,
    /// `None` for a tenant's storage limit.
    #[serde(skip)]
    kind: Option<QuotaKind>,
}

/// An object of entity types and names, with `null` for a default.
fn serialize_entity<S: serde::Serializer>(
    entity: &Option<Entity>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match entity {
        Some(entity) => serializer.collect_map(entity.parts()),
        None => serializer.serialize_none(),
    }
}

impl Row {
    fn new(kind: QuotaKind, applied: Option<(Entity, f64)>) -> Self {
        let (entity, value) = applied.unzip();
        Self { entity, quota: kind.key(), value, kind: Some(kind) }
    }

    fn storage_limit(name: &str, bytes: u64) -> Self {
        let (entity, value) = (Some(tenant::entity(name)), Some(bytes as f64));
        Self { entity, quota: tenant::STORAGE_LIMIT, value, kind: None }
    }

    fn entity_cell(&self) -> String {
        self.entity.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string)
    }

    fn value_cell(&self) -> String {
        match (self.value, self.kind) {
            (None, _) => "unlimited".to_owned(),
            (Some(value), Some(kind)) => format_value(kind, value),
            (Some(bytes), None) => HumanBytes(bytes as u64).to_string(),
        }
    }
}

fn print(rows: &[Row], out: &mut Out) -> Result<(), Failure> {
    out.rows(rows, &["entity", "quota", "value"], |row| {
        vec![row.entity_cell(), row.quota.to_owned(), row.value_cell()]
    })
}
