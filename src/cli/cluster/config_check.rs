//! `config check`: validates a node's configuration and prints the settings that result.

use std::{io, path::PathBuf};

use clap::Args;
use ottla_core::config::{Loaded, Origin, Rejected, Scope, Sources, definition};
use ottla_node::{ProcessError, check_settings};
use serde::Serialize;

use crate::{
    common::{
        failure::Failure,
        output::{Out, warn},
    },
    server::serve::Overrides,
};

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Configuration file, Java properties or TOML (default: only variables and overrides)
    file: Option<PathBuf>,
    #[command(flatten)]
    overrides: Overrides,
}

#[derive(Serialize)]
pub(crate) struct Row {
    key: String,
    /// `[hidden]` for a password.
    value: String,
    source: String,
    line: Option<usize>,
}

pub(crate) fn run(args: CheckArgs, out: &mut Out) -> Result<(), Failure> {
    let mut sources = Sources::of_process(args.file.as_deref());
    sources.overrides = args.overrides.overrides;
    let loaded = sources.check().map_err(all_problems)?;
    print_warnings(&loaded);
    for warning in check_settings(&loaded)? {
        warn(&warning);
    }
    let cells = |row: &Row| vec![row.key.clone(), row.value.clone(), row.source.clone()];
    out.rows(&rows(&loaded), &["key", "value", "source"], cells)?;
    out.note("the configuration is valid")
}

fn print_warnings(loaded: &Loaded) {
    for unused in &loaded.config.warnings {
        warn(&loaded.locate(&format!("{} has no effect", unused.name)));
    }
    for warning in &loaded.warnings {
        warn(warning);
    }
}

/// Adds the problems of the remaining settings, such as a key store that cannot be read.
fn all_problems(Rejected { error, remainder, .. }: Rejected) -> ProcessError {
    let Some(remainder) = remainder else { return error.into() };
    print_warnings(&remainder);
    match check_settings(&remainder) {
        Err(ProcessError::System { what, source }) => {
            let source = io::Error::new(source.kind(), format!("{error}\n{source}"));
            ProcessError::System { what, source }
        }
        _ => error.into(),
    }
}

pub(crate) fn rows(loaded: &Loaded) -> Vec<Row> {
    let row = |(key, origin): (&String, &Origin)| {
        let value = definition(Scope::Broker, key)?.parse(loaded.config.settings.get(key)?).ok()?;
        let line = origin.line();
        let source = if line.is_some() { "file".to_owned() } else { origin.to_string() };
        Some(Row { key: key.clone(), value: value.to_string(), source, line })
    };
    loaded.origins.iter().filter_map(row).collect()
}
