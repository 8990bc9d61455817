//! `token`: create, list, renew and expire delegation tokens.
//!
//! The commands name a token by its id and look up its HMAC, so that no secret is an argument.

use std::time::Duration;

use clap::Subcommand;
use ottla_client::{Client, DelegationToken};
use ottla_core::security::Principal;
use serde::Serialize;

use super::acl::principal;
use crate::common::{
    failure::Failure,
    output::{Out, cells},
    times,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print its id and HMAC
    Create {
        /// Principal that the token acts as (default: you); a bare name means User:NAME
        #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
        owner: Option<Principal>,
        /// Principal that may renew and expire the token, besides its owner (repeatable)
        #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
        renewer: Vec<Principal>,
        /// Lifetime including renewals (default and limit: delegation.token.max.lifetime.ms)
        #[arg(long, value_name = "DURATION", value_parser = times::duration)]
        max_lifetime: Option<Duration>,
    },
    /// List the tokens that you may describe
    List {
        /// Only tokens that these principals own, requested or may renew
        #[arg(value_name = "PRINCIPAL", value_parser = principal)]
        principals: Vec<Principal>,
        /// Also print each token's HMAC, which is its password
        #[arg(long)]
        show_hmac: bool,
    },
    /// Renew a token that you own or may renew
    Renew {
        /// Token id
        id: String,
        /// Time from now until the token expires (default and limit: delegation.token.expiry.time.ms)
        #[arg(long, value_name = "DURATION", value_parser = times::duration)]
        period: Option<Duration>,
    },
    /// Expire a token that you own or may renew
    Expire {
        /// Token id
        id: String,
        /// Time from now until the token expires (default: remove it immediately)
        #[arg(long, value_name = "DURATION", value_parser = times::duration)]
        after: Option<Duration>,
    },
}

pub(crate) async fn run(
    command: TokenCommand,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let (token, show_hmac) = match command {
        TokenCommand::Create { owner, renewer, max_lifetime } => {
            (client.create_token(owner.as_ref(), &renewer, max_lifetime).await?, true)
        }
        TokenCommand::List { principals, show_hmac } => {
            return print(&client.describe_tokens(&principals).await?, show_hmac, out);
        }
        TokenCommand::Renew { id, period } => {
            let mut token = find(id, client).await?;
            token.expiry_timestamp_ms = client.renew_token(&token, period).await?;
            (token, false)
        }
        TokenCommand::Expire { id, after } => {
            let mut token = find(id, client).await?;
            token.expiry_timestamp_ms = client.expire_token(&token, after).await?;
            (token, false)
        }
    };
    print(&[token], show_hmac, out)
}

async fn find(id: String, client: &Client) -> Result<DelegationToken, Failure> {
    let found = client.describe_tokens(&[]).await?.into_iter().find(|token| token.id == id);
    // The text is not repeated in the error, because it may be an HMAC, which Kafka's tool takes.
    found.ok_or(Failure::NoSuchToken)
}

#[derive(Serialize)]
struct Row<'a> {
    token_id: &'a str,
    owner: &'a str,
    requester: &'a str,
    renewers: &'a [String],
    issue_timestamp_ms: i64,
    expiry_timestamp_ms: i64,
    max_timestamp_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    hmac: Option<String>,
}

fn print(tokens: &[DelegationToken], show_hmac: bool, out: &mut Out) -> Result<(), Failure> {
    let rows = tokens.iter().map(|token| Row {
        token_id: &token.id,
        owner: &token.owner,
        requester: &token.requester,
        renewers: &token.renewers,
        issue_timestamp_ms: token.issue_timestamp_ms,
        expiry_timestamp_ms: token.expiry_timestamp_ms,
        max_timestamp_ms: token.max_timestamp_ms,
        hmac: show_hmac.then(|| token.password().expose().to_owned()),
    });
    let mut columns = vec!["token id", "owner", "requester", "renewers", "expires", "max expiry"];
    columns.extend(show_hmac.then_some("hmac"));
    out.rows(&rows.collect::<Vec<_>>(), &columns, |row| {
        let renewers = if row.renewers.is_empty() { "-".into() } else { row.renewers.join(",") };
        let (expires, max) =
            (times::utc(row.expiry_timestamp_ms), times::utc(row.max_timestamp_ms));
        let mut all = cells([row.token_id, row.owner, row.requester, &renewers, &expires, &max]);
        all.extend(row.hmac.clone());
        all
    })
}
