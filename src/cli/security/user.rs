//! `user`: create, list, describe and delete SCRAM users, and set their passwords.
//!
//! Kafka's API changes one credential of a user per request. A command therefore sends one request
//! per mechanism, and running `set-password` or `delete` again completes one that was interrupted.

use std::path::PathBuf;

use clap::{
    Args, Subcommand,
    builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser},
};
use ottla_client::{Client, ScramUser, retrying};
use ottla_core::security::{
    Principal,
    acl::check_user_name,
    scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramHash},
};
use serde::Serialize;

use super::{acl::doubtful, password};
use crate::common::{
    failure::Failure,
    output::{Out, cells},
    requests,
};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user; the password comes from a prompt, standard input or a file
    Create {
        #[command(flatten)]
        credentials: Credentials,
        /// Succeed without a change if the user already exists
        #[arg(long)]
        if_not_exists: bool,
    },
    /// List users and their mechanisms
    List,
    /// Show the mechanisms and iteration counts of a user
    Describe {
        /// User name
        user: String,
    },
    /// Replace all credentials of a user; the password comes from a prompt, standard input or a file
    SetPassword(Credentials),
    /// Delete a user with its ACLs, role memberships and delegation tokens; its quotas remain
    Delete {
        /// User name
        user: String,
        /// Succeed if the user does not exist
        #[arg(long)]
        if_exists: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Credentials {
    /// User name, without the prefix User:
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    user: String,
    /// Read the password from this file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Mechanisms, separated by commas (default: the user's current ones, or both for a new user)
    #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = mechanisms())]
    mechanism: Vec<ScramHash>,
    /// Hash iterations, from 4096 to 16384 (default: the current count, or 4096)
    #[arg(long, value_name = "COUNT", value_parser = iterations())]
    iterations: Option<u32>,
}

fn iterations() -> impl TypedValueParser<Value = u32> {
    clap::value_parser!(u32).range(i64::from(ITERATIONS_MIN)..=i64::from(ITERATIONS_MAX))
}

fn mechanisms() -> impl TypedValueParser<Value = ScramHash> {
    PossibleValuesParser::new(ScramHash::ALL.map(ScramHash::name)).try_map(|text| {
        let mut all = ScramHash::ALL.into_iter();
        all.find(|hash| hash.name().eq_ignore_ascii_case(&text)).ok_or("unknown mechanism")
    })
}

pub(crate) async fn run(
    command: UserCommand,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let find = async |user: &str| client.describe_users(Some(user)).await.map(|mut all| all.pop());
    let missing = |user: &str| Failure::NoSuchUser(user.to_owned());
    match command {
        UserCommand::Create { credentials, if_not_exists } => {
            let user = &credentials.user;
            let result = match find(user).await? {
                Some(_) if if_not_exists => "exists",
                Some(_) => return Err(Failure::UserExists(user.clone())),
                None => {
                    check_user_name(user).map_err(|error| doubtful(&error))?;
                    credentials.replace(&[], client).await.map(|()| "created")?
                }
            };
            report(user, result, out)
        }
        UserCommand::List => {
            let users = client.describe_users(None).await?;
            let rows: Vec<_> = users.iter().map(Row::from).collect();
            out.rows(&rows, &["user", "mechanisms"], |row| {
                let names: Vec<_> = row.credentials.iter().map(|one| one.mechanism).collect();
                cells([row.user, &names.join(",")])
            })
        }
        UserCommand::Describe { user } => {
            let found = find(&user).await?.ok_or_else(|| missing(&user))?;
            let row = Row::from(&found);
            if out.is_json() {
                return out.json(&row);
            }
            out.rows(&row.credentials, &["user", "mechanism", "iterations"], |one| {
                cells([row.user, one.mechanism, &one.iterations.to_string()])
            })
        }
        UserCommand::SetPassword(credentials) => {
            let user = &credentials.user;
            let found = find(user).await?.ok_or_else(|| missing(user))?;
            credentials.replace(&found.credentials, client).await?;
            report(user, "updated", out)
        }
        UserCommand::Delete { user, if_exists } => match find(&user).await? {
            Some(_) => {
                let acls = client.describe_user_acls(&user).await?;
                if !acls.is_empty() && is_caller(&user, client).await? {
                    return Err(Failure::usage(format!(
                        "you are logged in as {user}, and would lose your rights before the \
                         deletion is complete; run the command as another administrator"
                    )));
                }
                client.delete_user(&user, acls).await?;
                report(&user, "deleted", out)
            }
            None if if_exists => report(&user, "absent", out),
            None => Err(missing(&user)),
        },
    }
}

/// Whether the command is logged in as `user`. Kafka does not report that.
async fn is_caller(user: &str, client: &Client) -> Result<bool, Failure> {
    let reply = retrying!(client, client.deadline(), requests::diagnostic(client, "caller", None))?;
    let caller = reply.ok().and_then(|json| serde_json::from_str::<serde_json::Value>(&json).ok());
    Ok(caller.is_some_and(|caller| caller["principal"] == Principal::user(user).as_str()))
}

impl Credentials {
    /// Sets the wanted credentials and then deletes the other `current` ones, so that the previous
    /// password works with no mechanism.
    async fn replace(&self, current: &[(ScramHash, u32)], client: &Client) -> Result<(), Failure> {
        let password = password::read_new(self.password_file.as_deref())?;
        let iterations_of = |hash| current.iter().find(|one| one.0 == hash).map(|one| one.1);
        let (wanted, others): (Vec<_>, Vec<_>) = ScramHash::ALL.into_iter().partition(|hash| {
            if self.mechanism.is_empty() {
                current.is_empty() || iterations_of(*hash).is_some()
            } else {
                self.mechanism.contains(hash)
            }
        });
        for hash in wanted {
            let iterations = self.iterations.or(iterations_of(hash)).unwrap_or(ITERATIONS_MIN);
            client.set_scram_credential(&self.user, hash, &password, iterations).await?;
        }
        for hash in others.into_iter().filter(|hash| iterations_of(*hash).is_some()) {
            client.delete_scram_credential(&self.user, hash).await?;
        }
        Ok(())
    }
}

#[derive(Serialize)]
struct Row<'a> {
    user: &'a str,
    credentials: Vec<CredentialRow>,
}

#[derive(Serialize)]
struct CredentialRow {
    mechanism: &'static str,
    iterations: u32,
}

impl<'a> From<&'a ScramUser> for Row<'a> {
    fn from(user: &'a ScramUser) -> Self {
        let row =
            |one: &(ScramHash, u32)| CredentialRow { mechanism: one.0.name(), iterations: one.1 };
        Self { user: &user.name, credentials: user.credentials.iter().map(row).collect() }
    }
}

fn report(user: &str, result: &str, out: &mut Out) -> Result<(), Failure> {
    let row = serde_json::json!({ "user": user, "result": result });
    out.rows(&[row], &["user", "result"], |_| cells([user, crate::common::output::label(result)]))
}
