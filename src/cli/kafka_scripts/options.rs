//! Parses options and properties as leniently as Kafka's tools, but reports what has no effect.

use std::{collections::BTreeMap, ffi::OsString, fmt::Display, path::Path, str::FromStr};

use clap::{
    Arg, ArgAction, ArgGroup, ArgMatches, Args, Command, error::ErrorKind, parser::ValueSource,
};
use ottla_core::security::Properties;

use super::{Call, Script};
use crate::common::{
    failure::Failure,
    output::{Out, warn},
    settings,
};

/// Starts with the Kafka release whose scripts these follow.
const VERSION: &str = concat!("4.4.0 (Ottla ", env!("CARGO_PKG_VERSION"), ")");
/// The id of the arguments that belong to no option, which Kafka's tools skip.
const STRAY: &str = "stray";

/// The script's options, or `None` after printing the help or the version.
pub(super) fn parse<S: Script>(call: &Call, out: &mut Out) -> Result<Option<S>, Failure> {
    let mut command = S::adjust(S::augment_args(Command::new(call.name)))
        .about(format!("The usual options of Kafka's script; 'ottla {}' does more", call.native))
        .version(VERSION)
        .no_binary_name(true)
        .infer_long_args(true)
        .arg(Arg::new(STRAY).action(ArgAction::Append).hide(true));
    if !S::ACTIONS.is_empty() {
        let actions = S::ACTIONS.iter().map(|(action, _)| *action);
        command = command.group(ArgGroup::new("actions").args(actions).required(true));
    }
    let words = call.arguments.iter().map(|word| normalize::<S>(word, &command));
    let words = words.collect::<Result<Vec<_>, _>>()?;
    let matches = match command.try_get_matches_from(words) {
        Ok(matches) => matches,
        Err(error) => {
            match error.kind() {
                ErrorKind::DisplayHelp => out.text(error.to_string().trim_end())?,
                ErrorKind::DisplayVersion => out.note(VERSION)?,
                _ => return Err(usage(&error)),
            }
            return Ok(None);
        }
    };
    check_action(S::ACTIONS, &matches)?;
    for word in matches.get_many::<String>(STRAY).into_iter().flatten() {
        warn(&format!("the argument {word:?} belongs to no option and has no effect"));
    }
    S::from_arg_matches(&matches).map(Some).map_err(|error| usage(&error))
}

/// Kafka also accepts a long option with one dash.
fn normalize<S: Script>(word: &OsString, command: &Command) -> Result<OsString, Failure> {
    let Some(text) = word.to_str() else { return Ok(word.clone()) };
    let option = text.split_once('=').map_or(text, |(option, _)| option);
    if matches!(option, "--zookeeper" | "--bootstrap-controller") {
        return Err(Failure::usage(format!(
            "{option} is not supported; pass --bootstrap-server with the address of a broker"
        )));
    }
    if let Some((_, replacement)) = S::REPLACEMENTS.iter().find(|(from, _)| *from == text) {
        return Ok(OsString::from(*replacement));
    }
    let mut known = command.get_arguments().filter_map(Arg::get_long);
    let lacks_dash = known.any(|long| option.strip_prefix('-') == Some(long));
    Ok(if lacks_dash { format!("-{text}").into() } else { word.clone() })
}

/// Rejects an option that belongs only to other actions.
fn check_action(actions: &[(&str, &str)], matches: &ArgMatches) -> Result<(), Failure> {
    let is_given = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
    let Some((action, allowed)) = actions.iter().find(|entry| is_given(entry.0)) else {
        return Ok(());
    };
    for option in actions.iter().flat_map(|entry| entry.1.split_whitespace()) {
        if is_given(option) && !allowed.split_whitespace().any(|id| id == option) {
            let problem = format!("--{option} cannot be used with --{action}");
            return Err(Failure::usage(problem.replace('_', "-")));
        }
    }
    Ok(())
}

/// The first paragraph of clap's message.
fn usage(error: &clap::Error) -> Failure {
    let text = error.to_string();
    let problem = text.split("\n\n").next().unwrap_or_default();
    Failure::usage(problem.trim_start_matches("error: ").trim_end())
}

/// Parses the options of an `ottla` command, which supplies their defaults and checks.
pub(super) fn native<T: Args>(words: &[String]) -> Result<T, Failure> {
    let command = T::augment_args(Command::new("ottla")).no_binary_name(true);
    let matches = command.try_get_matches_from(words).map_err(|error| usage(&error))?;
    T::from_arg_matches(&matches).map_err(|error| usage(&error))
}

/// Properties that the script has not applied yet.
pub(super) struct Pending(BTreeMap<String, String>);

impl Pending {
    /// The properties of a file and of options, which take precedence.
    pub(super) fn read(file: Option<&Path>, pairs: &[(String, String)]) -> Result<Self, Failure> {
        let file = file.map(settings::read).transpose()?.unwrap_or_default();
        let stored = file.iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        Ok(Self(stored.chain(pairs.iter().cloned()).collect()))
    }

    /// Sets a property from an option, if that was given.
    pub(super) fn set(&mut self, key: &str, value: Option<impl Display>) {
        self.0.extend(value.map(|value| (key.to_owned(), value.to_string())));
    }

    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    pub(super) fn take_or(&mut self, key: &str, default: &str) -> String {
        self.take(key).unwrap_or_else(|| default.to_owned())
    }

    /// Takes a number, a boolean or a keyword, in any case.
    pub(super) fn parse<T: FromStr<Err: Display>>(
        &mut self,
        key: &str,
    ) -> Result<Option<T>, Failure> {
        let parsed = self.take(key).map(|text| text.trim().to_lowercase().parse::<T>());
        parsed.transpose().map_err(|error| Failure::usage(format!("invalid {key}: {error}")))
    }

    /// Takes a boolean that is false by default.
    pub(super) fn flag(&mut self, key: &str) -> Result<bool, Failure> {
        Ok(self.parse::<bool>(key)?.unwrap_or(false))
    }

    pub(super) fn take_prefixed(&mut self, prefixes: &[&str]) -> Properties {
        self.0.extract_if(.., |key, _| prefixes.iter().any(|it| key.starts_with(*it))).collect()
    }

    /// Warns of the remaining keys. Their values may be secret.
    pub(super) fn finish(self) {
        let keys: Vec<_> = self.0.into_keys().collect();
        if !keys.is_empty() {
            warn(&format!("these properties have no effect in this script: {}", keys.join(", ")));
        }
    }
}
