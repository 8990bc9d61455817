//! `kafka-storage`. A node formats its own directories, so `format` only leaves users for it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use clap::{Args, Subcommand};
use ottla_core::{
    base::{ClusterId, random_uuid},
    config::Sources,
    security::{
        first_users::{self, Credential},
        random_bytes,
        scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash, random_salt},
    },
};
use ottla_node::ProcessError;

use super::Script;
use crate::common::{
    failure::Failure,
    output::{Out, warn},
};

/// As in `ottla.bootstrap.scram.users`.
const USER_MAX_BYTES: usize = 1 << 10;
const VOTERS: &str = "controller.quorum.voters or ottla.bootstrap.voters selects the first voters";
const FEATURES: &str = "a new cluster has the newest features; 'ottla feature list' shows them";

#[derive(Debug, Args)]
pub(super) struct Storage {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a random id
    RandomUuid,
    /// Store the first users; a node formats its directories when it first starts
    Format(Format),
}

#[derive(Debug, Args)]
struct Format {
    /// The node's configuration, which must exist
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// A user for the first start to create, such as SCRAM-SHA-512=[name=ann,password=secret]
    #[arg(short = 'S', long, value_name = "CREDENTIAL")]
    add_scram: Vec<String>,
    /// No effect; the cluster generates its id
    #[arg(short = 't', long, value_name = "ID", allow_hyphen_values = true)]
    cluster_id: String,
    /// No effect; formatted directories are never an error
    #[arg(short = 'g', long = "ignore-formatted")]
    _ignore_formatted: bool,
    /// No effect; the node's configuration decides who votes
    #[arg(short, long)]
    standalone: bool,
    #[arg(short = 'N', long, hide = true)]
    no_initial_controllers: bool,
    #[arg(short = 'I', long, hide = true)]
    initial_controllers: Option<String>,
    #[arg(short, long, hide = true)]
    release_version: Option<String>,
    #[arg(short, long, hide = true)]
    feature: Vec<String>,
}

impl Script for Storage {
    async fn run(self, out: &mut Out) -> Result<(), Failure> {
        let Action::Format(format) = self.action else {
            return out.note(&ClusterId(random_uuid(random_bytes())).to_string());
        };
        let Format { config, cluster_id, add_scram, .. } = &format;
        config.metadata().map_err(|source| Failure::File { path: config.clone(), source })?;
        if !add_scram.is_empty() {
            add_users(config, add_scram, out)?;
        }
        warn(&format!(
            "nothing was formatted: a node formats its directories when it first starts, and the \
             cluster generates an id instead of {cluster_id}"
        ));
        for (option, is_given, reason) in [
            ("standalone", format.standalone, VOTERS),
            ("no-initial-controllers", format.no_initial_controllers, VOTERS),
            ("initial-controllers", format.initial_controllers.is_some(), VOTERS),
            ("release-version", format.release_version.is_some(), FEATURES),
            ("feature", !format.feature.is_empty(), FEATURES),
        ] {
            if is_given {
                warn(&format!("--{option} has no effect: {reason}"));
            }
        }
        Ok(())
    }
}

/// Leaves the credentials in the directory of the node that `config` describes.
fn add_users(config: &Path, arguments: &[String], out: &mut Out) -> Result<(), Failure> {
    let added: Result<Vec<_>, _> = arguments.iter().map(|text| parse_user(text)).collect();
    let added = added.map_err(|cause| Failure::usage(format!("invalid --add-scram: {cause}")))?;
    let loaded = Sources::of_process(Some(config)).load().map_err(ProcessError::from)?;
    let home = loaded.config.metadata_home();
    ottla_node::check_directory(home)?;
    if home.join("quorum").exists() {
        // Containers run the same command at every start, and Kafka skips it too.
        warn(&format!(
            "no user was added, because a node has already started in {}; use 'ottla user create'",
            home.display()
        ));
        return Ok(());
    }
    let failed = |source| Failure::File { path: home.join(first_users::FILE), source };
    let mut users = first_users::read(home).map_err(failed)?;
    for (name, hash, ScramCredential { salt, stored_key, server_key, iterations }) in added {
        let credential = Credential { salt, stored_key, server_key, iterations };
        users.entry(name).or_default().insert(hash.name(), credential);
    }
    first_users::write(home, &users).map_err(failed)?;
    out.note(&format!("The first start in {} creates the users.", home.display()))
}

/// Parses `MECHANISM=[KEY=VALUE,…]`. An error quotes nothing, because any part may be a password.
fn parse_user(text: &str) -> Result<(String, ScramHash, ScramCredential), String> {
    const FORM: &str = "write it as SCRAM-SHA-512=[name=NAME,password=PASSWORD], without a comma in \
                        a value";
    const KEYS: [&str; 5] = ["name", "password", "saltedpassword", "salt", "iterations"];
    if text.len() > USER_MAX_BYTES {
        return Err(format!("it is longer than {USER_MAX_BYTES} bytes"));
    }
    let (mechanism, list) = text.trim().split_once("=[").ok_or(FORM)?;
    let hash = ScramHash::ALL.into_iter().find(|hash| hash.name() == mechanism);
    let hash = hash.ok_or("the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512")?;
    let mut fields = BTreeMap::new();
    for field in list.strip_suffix(']').ok_or(FORM)?.trim_end_matches(',').split(',') {
        let (key, value) = field.split_once('=').ok_or(FORM)?;
        if !KEYS.contains(&key) {
            return Err(format!("the keys are {}, without spaces", KEYS.join(", ")));
        }
        let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
        match unquoted.unwrap_or(value) {
            "" => return Err(format!("{key} is empty")),
            value if fields.insert(key, value).is_some() => return Err(format!("{key} repeats")),
            _ => {}
        }
    }
    let bytes = |key: &str| {
        let decoded = fields.get(key).map(|value| BASE64.decode(value)).transpose();
        decoded.map_err(|_| format!("{key} is not Base64"))
    };
    let iterations = fields.get("iterations").map_or(Some(ITERATIONS_MIN), |it| it.parse().ok());
    let iterations =
        iterations.filter(|count| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(count)).ok_or_else(
            || format!("iterations must be from {ITERATIONS_MIN} to {ITERATIONS_MAX}"),
        )?;
    let (salted, salt) = match (fields.get("password"), bytes("saltedpassword")?, bytes("salt")?) {
        (Some(password), None, salt) => {
            let salt = salt.unwrap_or_else(random_salt);
            (hash.salted_password(password, &salt, iterations), salt)
        }
        (None, Some(salted), Some(salt)) if salted.len() == hash.output_bytes() => (salted, salt),
        _ => {
            let bytes = hash.output_bytes();
            return Err(format!(
                "give a password, or a salt and a saltedpassword of {bytes} bytes"
            ));
        }
    };
    let name = fields.get("name").ok_or("it has no name")?;
    let credential = ScramCredential::from_salted_password(hash, &salted, &salt, iterations);
    Ok(((*name).to_owned(), hash, credential))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_has_a_password_or_its_salted_form() {
        let hash = ScramHash::Sha256;
        let salted = BASE64.encode(hash.salted_password("a=]b", b"salt", 8192));
        for (fields, iterations) in [
            ("name=ann,password=a=]b".to_owned(), 4096),
            (r#"password="a=]b",name="ann",iterations=16384,"#.to_owned(), 16384),
            (format!("name=ann,iterations=8192,salt=\"c2FsdA==\",saltedpassword={salted}"), 8192),
        ] {
            let (name, _, credential) = parse_user(&format!(" SCRAM-SHA-256=[{fields}]")).unwrap();
            assert_eq!((&*name, credential.iterations), ("ann", iterations));
            assert!(credential.matches_password(hash, "a=]b"), "{fields}");
        }
    }

    #[test]
    fn an_error_names_its_cause_but_no_password() {
        for (text, cause) in [
            ("hunter2", "write it as"),
            ("PLAIN=[name=a,password=hunter2]", "mechanism"),
            ("SCRAM-SHA-256=[name=a,password=hunter2", "write it as"),
            ("SCRAM-SHA-256=[name=a,password=x,hunter2]", "without a comma"),
            ("SCRAM-SHA-256=[name=a,password=x,hunter2=]", "the keys are"),
            ("SCRAM-SHA-256=[password=hunter2]", "no name"),
            ("SCRAM-SHA-256=[name=a,password=]", "password is empty"),
            ("SCRAM-SHA-256=[name=a,name=b,password=hunter2]", "name repeats"),
            ("SCRAM-SHA-256=[name=a,password=hunter2,iterations=1]", "from 4096"),
            ("SCRAM-SHA-256=[name=a,salt=hunter2,password=x]", "not Base64"),
            ("SCRAM-SHA-256=[name=a,salt=AAAA,saltedpassword=AAAA]", "of 32 bytes"),
        ] {
            let error = parse_user(text).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
