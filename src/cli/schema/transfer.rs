//! `schema export` and `schema import`.

use std::path::PathBuf;

use clap::{Args, builder::NonEmptyStringValueParser};
use ottla_schema::client::{Archive, Import, RegistryClient};
use serde_json::json;

use super::{SERVICE, SchemaFailure, source::read_text};
use crate::common::{
    failure::Failure,
    output::{Out, progress, warn},
    private_file,
    signals::StopSignals,
    unreachable::report_slow,
};

const ARCHIVE_BYTES: usize = 2 << 30;

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// Subjects to export, together with those that they refer to (default: the whole registry)
    #[arg(value_name = "SUBJECT", value_parser = NonEmptyStringValueParser::new())]
    subjects: Vec<String>,
    /// Write this file instead of standard output; it is replaced only by a complete export
    #[arg(short, long)]
    file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// File that 'ottla schema export' wrote, or - for standard input
    file: PathBuf,
    /// Count the versions to import without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn export(
    client: &RegistryClient,
    args: ExportArgs,
    out: &mut Out,
) -> Result<(), Failure> {
    let archive = Archive::export(client, &args.subjects).await?;
    let Some(path) = args.file.filter(|path| path.as_os_str() != "-") else {
        return out.json(&archive);
    };
    // Replacing a pipe or a device, such as /dev/stdout, would not write to it.
    if path.metadata().is_ok_and(|found| !found.is_file()) || path.is_symlink() {
        return Err(Failure::usage("--file must be a regular file; redirect the output instead"));
    }
    private_file::write(&path, &(serde_json::to_string_pretty(&archive)? + "\n"))?;
    let count = archive.schemas.len();
    if out.is_json() {
        return out.json(&json!({ "file": path.to_string_lossy(), "versions": count }));
    }
    out.note(&format!("Exported {count} version(s) to {}.", path.display()))
}

pub(super) async fn import(
    client: &RegistryClient,
    args: ImportArgs,
    out: &mut Out,
) -> Result<(), Failure> {
    let archive = serde_json::from_str(&read_text(&args.file, ARCHIVE_BYTES)?);
    let archive: Archive = archive.map_err(|error| {
        let path = args.file.display();
        Failure::usage(format!("{path} is not a file from 'ottla schema export': {error}"))
    })?;
    let mut import = report_slow(SERVICE, Box::pin(Import::plan(client, &archive))).await?;
    let summary = import.summary();
    if !args.dry_run {
        run(&mut import).await?;
    }
    if out.is_json() {
        return out.json(&summary);
    }
    out.rows(&[summary], &["imported", "soft-deleted", "unchanged"], |row| {
        [row.imported, row.soft_deleted, row.unchanged].map(|count| count.to_string()).into()
    })?;
    if args.dry_run { out.note("Dry run: nothing changed.") } else { Ok(()) }
}

async fn run(import: &mut Import<'_>) -> Result<(), Failure> {
    let mut signals = StopSignals::install()?;
    let bar = progress(Some(import.summary().imported as u64), "versions");
    let imported = tokio::select! {
        imported = import.run(|| bar.inc(1)) => imported.map_err(Failure::from),
        signal = signals.next() => Err(Failure::Interrupted(signal)),
    };
    bar.finish_and_clear();
    let Err(cause) = imported else { return Ok(()) };
    let is_restored = tokio::select! {
        restored = import.restore_modes() => restored.is_ok(),
        _ = signals.next() => false,
    };
    if !is_restored {
        warn("some subjects may stay in IMPORT mode until the import is repeated");
    }
    Err(SchemaFailure::PartialImport(cause.into()).into())
}
