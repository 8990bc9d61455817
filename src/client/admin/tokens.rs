//! Creates, lists, renews and expires delegation tokens (KIP-48, KIP-373).

use std::{fmt, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, CreateDelegationTokenRequest, DescribeDelegationTokenRequest,
    ExpireDelegationTokenRequest, RenewDelegationTokenRequest,
    create_delegation_token_request::CreatableRenewers,
    describe_delegation_token_request::DescribeDelegationTokenOwner,
};

use crate::{
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    protocol::tags::OWNER_GROUPS,
    retrying,
    security::{Principal, Secret},
};

/// A delegation token. Times are milliseconds since the Unix epoch.
#[derive(Clone)]
pub struct DelegationToken {
    /// The user name of a login with the token.
    pub id: String,
    pub owner: String,
    pub requester: String,
    pub renewers: Vec<String>,
    pub issue_timestamp_ms: i64,
    pub expiry_timestamp_ms: i64,
    pub max_timestamp_ms: i64,
    hmac: Bytes,
}

impl DelegationToken {
    /// The password of a login with the token: its HMAC in base64.
    #[must_use]
    pub fn password(&self) -> Secret {
        Secret::new(BASE64_STANDARD.encode(&self.hmac))
    }

    fn subject(&self) -> String {
        format!("token {}", self.id)
    }
}

impl fmt::Debug for DelegationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut token = f.debug_struct("DelegationToken");
        token.field("id", &self.id).field("owner", &self.owner).finish_non_exhaustive()
    }
}

fn join(kind: &str, name: &str) -> String {
    format!("{kind}:{name}")
}

/// Before version 3, responses name no requester, and it is always the owner.
fn requester(kind: &str, name: &str, owner: &str) -> String {
    if kind.is_empty() { owner.to_owned() } else { join(kind, name) }
}

/// A period on the wire. It is at least 1, because brokers treat 0 as absent.
fn period_ms(period: Option<Duration>) -> i64 {
    period.map_or(-1, |period| i64::try_from(period.as_millis()).unwrap_or(i64::MAX).max(1))
}

impl Client {
    /// Creates a token for `owner`, or for this client's principal. A retry can leave a second token,
    /// which expires unused.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn create_token(
        &self,
        owner: Option<&Principal>,
        renewers: &[Principal],
        max_lifetime: Option<Duration>,
    ) -> Result<DelegationToken, ClientError> {
        self.create_token_with_groups(owner, &[], renewers, max_lifetime).await
    }

    /// Like [`Self::create_token`], and the DENY rules of `groups` apply to a token for another
    /// principal. Kafka ignores them, and so does Ottla before metadata level 7.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn create_token_with_groups(
        &self,
        owner: Option<&Principal>,
        groups: &[String],
        renewers: &[Principal],
        max_lifetime: Option<Duration>,
    ) -> Result<DelegationToken, ClientError> {
        let creatable = renewers.iter().map(|renewer| {
            CreatableRenewers::default()
                .with_principal_type(text(renewer.kind()))
                .with_principal_name(text(renewer.name()))
        });
        let mut request = CreateDelegationTokenRequest::default()
            .with_owner_principal_type(Some(text(owner.map_or("", Principal::kind))))
            .with_owner_principal_name(Some(text(owner.map_or("", Principal::name))))
            .with_renewers(creatable.collect())
            .with_max_lifetime_ms(period_ms(max_lifetime));
        if !groups.is_empty() {
            request.unknown_tagged_fields.insert(OWNER_GROUPS, groups.join("\n").into());
        }
        let token = retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            let subject = || "a new token".to_owned();
            ClientError::check(ApiKey::CreateDelegationToken, response.error_code, None, subject)?;
            Ok(response)
        })?;
        let owner = join(&token.principal_type, &token.principal_name);
        Ok(DelegationToken {
            id: token.token_id.to_string(),
            requester: requester(
                &token.token_requester_principal_type,
                &token.token_requester_principal_name,
                &owner,
            ),
            owner,
            renewers: renewers.iter().map(Principal::to_string).collect(),
            issue_timestamp_ms: token.issue_timestamp_ms,
            expiry_timestamp_ms: token.expiry_timestamp_ms,
            max_timestamp_ms: token.max_timestamp_ms,
            hmac: token.hmac,
        })
    }

    /// Returns the tokens that this client may describe, oldest first. If `principals` is not empty,
    /// one of them must be a token's owner, requester or renewer.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn describe_tokens(
        &self,
        principals: &[Principal],
    ) -> Result<Vec<DelegationToken>, ClientError> {
        let owners = principals.iter().map(|principal| {
            DescribeDelegationTokenOwner::default()
                .with_principal_type(text(principal.kind()))
                .with_principal_name(text(principal.name()))
        });
        let owners = (!principals.is_empty()).then(|| owners.collect());
        let request = DescribeDelegationTokenRequest::default().with_owners(owners);
        let described = retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            let api = ApiKey::DescribeDelegationToken;
            ClientError::check(api, response.error_code, None, || "tokens".to_owned())?;
            Ok(response.tokens)
        })?;
        let tokens = described.into_iter().map(|token| {
            let owner = join(&token.principal_type, &token.principal_name);
            let renewers = token.renewers.iter();
            DelegationToken {
                id: token.token_id.to_string(),
                requester: requester(
                    &token.token_requester_principal_type,
                    &token.token_requester_principal_name,
                    &owner,
                ),
                owner,
                renewers: renewers
                    .map(|one| join(&one.principal_type, &one.principal_name))
                    .collect(),
                issue_timestamp_ms: token.issue_timestamp,
                expiry_timestamp_ms: token.expiry_timestamp,
                max_timestamp_ms: token.max_timestamp,
                hmac: token.hmac,
            }
        });
        let mut tokens: Vec<_> = tokens.collect();
        tokens.sort_by_key(|token| token.issue_timestamp_ms);
        Ok(tokens)
    }

    /// Renews a token for `period`, or for the broker's default, and returns its new expiry time.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn renew_token(
        &self,
        token: &DelegationToken,
        period: Option<Duration>,
    ) -> Result<i64, ClientError> {
        let request = RenewDelegationTokenRequest::default()
            .with_hmac(token.hmac.clone())
            .with_renew_period_ms(period_ms(period));
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            let api = ApiKey::RenewDelegationToken;
            ClientError::check(api, response.error_code, None, || token.subject())?;
            Ok(response.expiry_timestamp_ms)
        })
    }

    /// Makes a token expire `after` a period, or removes it, and returns its new expiry time.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn expire_token(
        &self,
        token: &DelegationToken,
        after: Option<Duration>,
    ) -> Result<i64, ClientError> {
        let request = ExpireDelegationTokenRequest::default()
            .with_hmac(token.hmac.clone())
            .with_expiry_time_period_ms(period_ms(after));
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            let api = ApiKey::ExpireDelegationToken;
            ClientError::check(api, response.error_code, None, || token.subject())?;
            Ok(response.expiry_timestamp_ms)
        })
    }
}
