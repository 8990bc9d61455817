//! `schema`: manages a Schema Registry through its REST API.

mod connection;
mod decode;
mod encode;
mod error;
mod source;
mod transfer;

use std::collections::BTreeMap;

use clap::{Args, Subcommand, ValueEnum, builder::NonEmptyStringValueParser};
use serde::Serialize;
use serde_json::json;

pub(super) use self::{
    connection::RegistryArgs,
    decode::{DecodeArgs, Decoder},
    encode::{EncodeArgs, Encoders},
    error::SchemaFailure,
};
use super::{
    Shared,
    common::{
        failure::Failure,
        output::{Out, join, or_dash, warn},
        unreachable::report_slow,
    },
};
use ottla_schema::{
    client::{Config, RegistryClient, SubjectVersion, VersionName},
    format::Format,
};
use source::Source;

const SERVICE: &str = "Schema Registry";

#[derive(Debug, Args)]
pub(super) struct SchemaArgs {
    #[command(flatten)]
    registry: RegistryArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the subjects with their latest versions, or the versions of one subject
    List {
        /// Subject whose versions to list
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subject: Option<String>,
        /// List only the subjects that start with this text
        #[arg(long, conflicts_with = "subject")]
        prefix: Option<String>,
        /// Include soft-deleted subjects or versions
        #[arg(long)]
        deleted: bool,
    },
    /// Print a schema
    Get(GetArgs),
    /// Register a schema as the next version of a subject, unless the subject has it
    Register {
        #[command(flatten)]
        source: Source,
        /// Set the subject's compatibility level first; undone if the registration fails
        #[arg(long, value_enum, ignore_case = true, value_name = "LEVEL")]
        compatibility: Option<Level>,
    },
    /// Check whether a subject would accept a schema; exits with 1 if it is incompatible
    Check {
        #[command(flatten)]
        source: Source,
        /// Check against this version only (default: those that the subject's level selects)
        #[arg(long, value_name = "VERSION", value_parser = source::version)]
        against: Option<VersionName>,
    },
    /// Delete a subject or one of its versions
    Delete(DeleteArgs),
    /// Write subjects with their IDs, versions and settings as JSON
    Export(transfer::ExportArgs),
    /// Restore an export, with its IDs and versions
    Import(transfer::ImportArgs),
}

#[derive(Debug, Args)]
struct GetArgs {
    /// Subject of the schema
    #[arg(required_unless_present = "id", value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Version number, or latest
    #[arg(value_name = "VERSION", default_value = "latest", value_parser = source::version)]
    number: VersionName,
    /// Find the schema by its ID instead
    #[arg(long, conflicts_with = "subject")]
    id: Option<i32>,
    /// Context of the ID
    #[arg(long, requires = "id", conflicts_with = "subject")]
    context: Option<String>,
    /// Find a soft-deleted version too
    #[arg(long)]
    deleted: bool,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// Subject to delete from
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    /// Version number, or latest (default: the whole subject)
    #[arg(value_name = "VERSION", value_parser = source::version)]
    number: Option<VersionName>,
    /// Also remove the schemas, so that their records cannot be decoded; needs --execute
    #[arg(long)]
    permanent: bool,
    /// Show what would be deleted without changing anything (the default with --permanent)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Delete permanently
    #[arg(long)]
    execute: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[value(rename_all = "snake_case")]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum Level {
    None,
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

/// Escapes control characters as JSON does, so that a printed schema stays valid.
fn escape_schema(text: &str) -> String {
    let escape = |c: char| match c {
        '\n' | '\t' => c.to_string(),
        _ if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    text.chars().map(escape).collect()
}

pub(super) async fn run(args: SchemaArgs, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    let client = &args.registry.client(shared)?;
    // An import has a progress bar, so it reports only a slow start.
    let is_import = matches!(args.command, Command::Import(_));
    let command = Box::pin(dispatch(args.command, client, out));
    if is_import { command.await } else { report_slow(SERVICE, command).await }
}

async fn dispatch(command: Command, client: &RegistryClient, out: &mut Out) -> Result<(), Failure> {
    match command {
        Command::List { subject: Some(subject), deleted, .. } => {
            list_versions(client, &subject, deleted, out).await
        }
        Command::List { subject: None, prefix, deleted } => {
            list_subjects(client, prefix.as_deref(), deleted, out).await
        }
        Command::Get(args) => get(client, args, out).await,
        Command::Register { source, compatibility } => {
            register(client, &source, compatibility, out).await
        }
        Command::Check { source, against } => check(client, &source, against, out).await,
        Command::Delete(args) => delete(client, args, out).await,
        Command::Export(args) => transfer::export(client, args, out).await,
        Command::Import(args) => transfer::import(client, args, out).await,
    }
}

/// The details are absent if the subject is soft-deleted or the user may not read it.
#[derive(Serialize)]
struct Row {
    subject: String,
    version: Option<i32>,
    id: Option<i32>,
    #[serde(rename = "type")]
    format: Option<Format>,
    deleted: bool,
}

impl Row {
    fn new(subject: String, found: Option<&SubjectVersion>, deleted: bool) -> Self {
        let (version, id) = found.map(|found| (found.version, found.id)).unzip();
        Self { subject, version, id, format: found.map(|it| it.definition.schema_type), deleted }
    }
}

fn print_rows(rows: &[Row], out: &mut Out) -> Result<(), Failure> {
    out.rows(rows, &["subject", "version", "id", "type", "state"], |row| {
        let state = if row.deleted { "soft-deleted" } else { "live" }.to_owned();
        let Row { subject, version, id, format, .. } = row;
        vec![subject.clone(), or_dash(*version), or_dash(*id), or_dash(*format), state]
    })
}

async fn list_subjects(
    client: &RegistryClient,
    prefix: Option<&str>,
    deleted: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut is_deleted = BTreeMap::new();
    if deleted {
        is_deleted.extend(client.subjects(prefix, true).await?.into_iter().map(|it| (it, true)));
    }
    is_deleted.extend(client.subjects(prefix, false).await?.into_iter().map(|it| (it, false)));
    let latest = client.latest_versions(prefix).await?;
    let latest: BTreeMap<_, _> = latest.iter().map(|found| (&found.subject, found)).collect();
    let row = |(subject, deleted): (String, bool)| {
        let found = latest.get(&subject).copied();
        Row::new(subject, found, deleted)
    };
    print_rows(&is_deleted.into_iter().map(row).collect::<Vec<_>>(), out)
}

async fn list_versions(
    client: &RegistryClient,
    subject: &str,
    deleted: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for number in client.versions(subject, deleted).await? {
        let found = client.version(subject, VersionName::Number(number), deleted).await?;
        rows.push(Row::new(found.subject.clone(), Some(&found), found.deleted));
    }
    print_rows(&rows, out)
}

async fn get(client: &RegistryClient, args: GetArgs, out: &mut Out) -> Result<(), Failure> {
    let (json, text) = match args.id {
        Some(id) => {
            let found = client.schema(&args.context.unwrap_or_default(), id).await?;
            let mut json = json!(found);
            json["id"] = id.into();
            (json, found.schema)
        }
        None => {
            let subject = args.subject.unwrap_or_default();
            let found = client.version(&subject, args.number, args.deleted).await?;
            (json!(found), found.definition.schema)
        }
    };
    if out.is_json() { out.json(&json) } else { out.text(escape_schema(&text).trim_end()) }
}

async fn register(
    client: &RegistryClient,
    source: &Source,
    level: Option<Level>,
    out: &mut Out,
) -> Result<(), Failure> {
    let (subject, definition) = (&source.subject, source.load(client).await?);
    let mut previous_config = None;
    if let Some(level) = level {
        previous_config = Some(client.config(subject).await?);
        let config = Config::from_iter([("compatibility".to_owned(), json!(level))]);
        client.set_config(subject, Some(config)).await?;
    }
    let registered = client.register(subject, &definition, source.normalize).await;
    if let (Err(_), Some(config)) = (&registered, previous_config)
        && let Err(error) = client.set_config(subject, config).await
    {
        warn(&format!("the subject keeps the new level: {error}"));
    }
    let id = registered?;
    // A user who may write the subject need not be allowed to read it.
    let found = client.look_up(subject, &definition, source.normalize).await.ok();
    let row = Row {
        id: Some(id),
        format: Some(definition.schema_type),
        ..Row::new(subject.clone(), found.as_ref(), false)
    };
    if out.is_json() { out.json(&row) } else { print_rows(&[row], out) }
}

async fn check(
    client: &RegistryClient,
    source: &Source,
    against: Option<VersionName>,
    out: &mut Out,
) -> Result<(), Failure> {
    let definition = source.load(client).await?;
    let verdict = client.check(&source.subject, against, &definition, source.normalize).await?;
    if out.is_json() {
        out.json(&verdict)?;
    }
    if verdict.is_compatible {
        return out.note(&format!("The schema is compatible with subject {:?}.", source.subject));
    }
    verdict.messages.iter().try_for_each(|message| out.text(message))?;
    Err(SchemaFailure::Incompatible(source.subject.clone()).into())
}

async fn delete(client: &RegistryClient, args: DeleteArgs, out: &mut Out) -> Result<(), Failure> {
    let DeleteArgs { subject, number, permanent, dry_run, execute } = args;
    // `latest` is resolved once, so that a repeated request cannot delete a second version.
    let versions = match number {
        None => client.versions(&subject, permanent).await?,
        Some(name) => {
            let deleted = permanent && name != VersionName::Latest;
            vec![client.version(&subject, name, deleted).await?.version]
        }
    };
    let is_dry_run = dry_run || (permanent && !execute);
    if !is_dry_run {
        client.delete(&subject, number.and(versions.first().copied()), permanent).await?;
    }
    let result = match (is_dry_run, permanent) {
        (true, _) => "valid",
        (false, true) => "deleted",
        (false, false) => "soft-deleted",
    };
    let row = json!({ "subject": subject, "versions": versions, "result": result });
    out.rows(&[row], &["subject", "versions", "result"], |_| {
        vec![subject.clone(), join(&versions), result.to_owned()]
    })?;
    match (is_dry_run, permanent) {
        (false, _) => Ok(()),
        (true, false) => out.note("Dry run: nothing changed."),
        (true, true) => out.note(
            "Dry run: nothing changed. Pass --execute to delete these versions permanently. Their \
             records can then no longer be decoded, unless another subject has the same schema.",
        ),
    }
}
