//! The four delegation token APIs. The node answers DescribeDelegationToken from its image, and the
//! controller decides the others. HMACs are derived and resolved here and never leave this node,
//! except to the client.
//!
//! References: KIP-48, KIP-373.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
    describe_delegation_token_response::{
        DescribedDelegationToken, DescribedDelegationTokenRenewer,
    },
};
use ottla_access::{
    audit::{Entry, Kind, Outcome, quoted, resource_name},
    auth::Tokens,
};
use ottla_controller::{DelegationTokenRequest, TokenChange, TokenExpiry};
use ottla_core::{
    base::random_uuid,
    config::SecurityProtocol,
    protocol::{ResponseError, StrBytes, tags::OWNER_GROUPS},
    security::{Operation, Principal, Resource, ResourceType, acl::Groups},
};
use ottla_metadata::records::DelegationTokenRecord;

use crate::pipeline::{reject::Reject, request::RequestContext};

const USER_TYPE: &str = "User";
/// The first version whose responses name a token's requester.
const REQUESTER_VERSION: i16 = 3;
/// How long a node tries to catch up with the quorum before it reports that a token is unknown.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A client must have authenticated, and not with a token, which could otherwise outlive itself.
fn check_connection(context: &RequestContext) -> Result<(), ResponseError> {
    let caller = &context.caller;
    let is_authenticated = match caller.protocol {
        SecurityProtocol::Plaintext => false,
        SecurityProtocol::Ssl => caller.principal != Principal::anonymous(),
        SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => true,
    };
    if is_authenticated && !caller.is_token {
        Ok(())
    } else {
        Err(ResponseError::DelegationTokenRequestNotAllowed)
    }
}

/// An owner must not obtain or prolong a token that would escape a DENY of its groups. A token lacks
/// the groups that its owner joined later. It has none before level 7, or if its requester named none.
fn check_own_token(
    context: &RequestContext,
    token: &DelegationTokenRecord,
) -> Result<(), ResponseError> {
    let caller = &context.caller;
    let is_stored = |group: &Principal| token.groups.iter().any(|name| name == group.name());
    if token.owner != caller.principal.as_str() || caller.groups.iter().all(is_stored) {
        return Ok(());
    }
    let Some(via) = context.group_denial() else { return Ok(()) };
    context.record(Entry {
        resource: resource_name(ResourceType::User.name(), context.caller.principal.as_str()),
        detail: format!("a delegation token would escape a DENY, via={}", quoted(&via)),
        ..Entry::new(Kind::Denial, Outcome::Failure, format!("{:?}", context.key))
    });
    Err(ResponseError::DelegationTokenAuthorizationFailed)
}

fn enabled(context: &RequestContext) -> Result<&Tokens, ResponseError> {
    context.tokens.as_ref().ok_or(ResponseError::DelegationTokenAuthDisabled)
}

/// Has the controller make a change, and returns the token's expiry time.
async fn submit(context: &RequestContext, change: TokenChange) -> Result<i64, ResponseError> {
    let name = context.caller.principal.name();
    let is_stored = context.caller.credential.as_ref().is_some_and(|it| it.is_stored_for(name));
    let request = DelegationTokenRequest {
        now_ms: context.clock.wall_ms(),
        change: Some(change),
        user: is_stored.then(|| name.to_owned()),
    };
    let response = context.try_forward(request, context.broker_config().request_timeout_ms).await;
    let response = response.map_err(|error| error.code)?;
    let error = ResponseError::try_from_code(i16::try_from(response.error_code).unwrap_or(-1));
    error.map_or(Ok(response.expiry_timestamp_ms), Err)
}

/// A period that a client requested, limited to the configured one, which is also the default.
fn limited(requested_ms: i64, configured_ms: i64) -> i64 {
    if requested_ms > 0 { requested_ms.min(configured_ms) } else { configured_ms }
}

/// A principal's type and name.
fn split(principal: &str) -> (StrBytes, StrBytes) {
    let (kind, name) = principal.split_once(':').unwrap_or(("", principal));
    (kind.to_owned().into(), name.to_owned().into())
}

/// The requester's type and name, which the codec requires to be empty in older versions.
fn split_requester(requester: &str, version: i16) -> (StrBytes, StrBytes) {
    if version >= REQUESTER_VERSION { split(requester) } else { Default::default() }
}

/// CreateDelegationToken 1–3. A token for another owner needs CREATE_TOKENS on that user.
pub(crate) async fn create(
    context: &RequestContext,
    request: CreateDelegationTokenRequest,
) -> CreateDelegationTokenResponse {
    let requester = context.caller.principal.as_str();
    let owner = match request.owner_principal_name.as_deref() {
        None | Some("") => requester.to_owned(),
        Some(name) => format!("{}:{name}", request.owner_principal_type.as_deref().unwrap_or("")),
    };
    let created = create_for(context, &request, &owner).await;
    let mut response =
        created.unwrap_or_else(|error| request.reject(context.version, &error.into()));
    (response.principal_type, response.principal_name) = split(&owner);
    (response.token_requester_principal_type, response.token_requester_principal_name) =
        split_requester(requester, context.version);
    response
}

async fn create_for(
    context: &RequestContext,
    request: &CreateDelegationTokenRequest,
    owner: &str,
) -> Result<CreateDelegationTokenResponse, ResponseError> {
    check_connection(context)?;
    let requester = context.caller.principal.as_str();
    if owner != requester {
        let user = Resource { kind: ResourceType::User, name: owner };
        context.authorize(Operation::CreateTokens, user).map_err(|error| error.code)?;
    }
    // Differs from Kafka: it accepts an owner of any type, and logs its token in as `User:NAME`.
    let is_user = owner.split_once(':').is_some_and(|(kind, _)| kind == USER_TYPE);
    if !is_user || request.renewers.iter().any(|one| one.principal_type.as_str() != USER_TYPE) {
        return Err(ResponseError::InvalidPrincipalType);
    }
    let tokens = enabled(context)?;
    let groups = if !context.image().tokens_have_groups() {
        Vec::new()
    } else if owner == requester {
        context.caller.groups.names()
    } else {
        named_groups(request).ok_or(ResponseError::InvalidRequest)?.names()
    };

    let id = random_uuid(context.controllers.new_id().0.into_bytes());
    let token_id = BASE64_URL_SAFE_NO_PAD.encode(id.as_bytes());
    let issue_timestamp_ms = context.clock.wall_ms();
    let lifetime_ms = limited(request.max_lifetime_ms, tokens.max_lifetime_ms);
    let max_timestamp_ms = issue_timestamp_ms.saturating_add(lifetime_ms);
    let renewers = request.renewers.iter().map(|one| Principal::user(&one.principal_name));
    let token = DelegationTokenRecord {
        token_id: token_id.clone(),
        owner: owner.to_owned(),
        requester: requester.to_owned(),
        renewers: renewers.map(|renewer| renewer.to_string()).collect(),
        issue_timestamp_ms,
        max_timestamp_ms,
        expiry_timestamp_ms: max_timestamp_ms
            .min(issue_timestamp_ms.saturating_add(tokens.renew_period_ms)),
        removed: false,
        groups,
    };
    check_own_token(context, &token)?;
    let expiry_timestamp_ms = submit(context, TokenChange::Create(token)).await?;
    Ok(CreateDelegationTokenResponse::default()
        .with_issue_timestamp_ms(issue_timestamp_ms)
        .with_expiry_timestamp_ms(expiry_timestamp_ms)
        .with_max_timestamp_ms(max_timestamp_ms)
        .with_hmac(tokens.hmac(&token_id))
        .with_token_id(token_id.into()))
}

/// The groups that a requester names for another owner, or `None` if they are malformed. They need no
/// proof, because they only deny.
fn named_groups(request: &CreateDelegationTokenRequest) -> Option<Groups> {
    let field = request.unknown_tagged_fields.get(&OWNER_GROUPS).map_or(&[][..], |field| field);
    Groups::decode(str::from_utf8(field).ok()?).ok()
}

/// RenewDelegationToken 1–2.
pub(crate) async fn renew(
    context: &RequestContext,
    request: RenewDelegationTokenRequest,
) -> RenewDelegationTokenResponse {
    match set_expiry(context, &request.hmac, request.renew_period_ms, true).await {
        Ok(at_ms) => RenewDelegationTokenResponse::default().with_expiry_timestamp_ms(at_ms),
        Err(error) => request.reject(context.version, &error.into()),
    }
}

/// ExpireDelegationToken 1–2. A negative period removes the token.
pub(crate) async fn expire(
    context: &RequestContext,
    request: ExpireDelegationTokenRequest,
) -> ExpireDelegationTokenResponse {
    match set_expiry(context, &request.hmac, request.expiry_time_period_ms, false).await {
        Ok(at_ms) => ExpireDelegationTokenResponse::default().with_expiry_timestamp_ms(at_ms),
        Err(error) => request.reject(context.version, &error.into()),
    }
}

async fn set_expiry(
    context: &RequestContext,
    hmac: &Bytes,
    period_ms: i64,
    is_renewal: bool,
) -> Result<i64, ResponseError> {
    check_connection(context)?;
    let tokens = enabled(context)?;
    let token_id = find(context, tokens, hmac).await?;
    // An expiry with a period can prolong a token too.
    if (is_renewal || period_ms >= 0)
        && let Some(token) = context.quorum.image().delegation_tokens().get(&token_id)
    {
        check_own_token(context, token)?;
    }
    let change = TokenExpiry {
        token_id: token_id.to_string(),
        principal: context.caller.principal.to_string(),
        // As in Kafka, only a renewal is limited to `delegation.token.expiry.time.ms`.
        period_ms: if is_renewal { limited(period_ms, tokens.renew_period_ms) } else { period_ms },
        is_renewal,
    };
    submit(context, TokenChange::SetExpiry(change)).await
}

/// The id of the token that a request names by its HMAC, for the audit log.
pub(crate) async fn id_of(context: &RequestContext, hmac: &Bytes) -> Option<Arc<str>> {
    let tokens = check_connection(context).and_then(|()| enabled(context)).ok()?;
    find(context, tokens, hmac).await.ok()
}

/// The id of the token with this HMAC. Another node may have created the token a moment ago.
async fn find(
    context: &RequestContext,
    tokens: &Tokens,
    hmac: &Bytes,
) -> Result<Arc<str>, ResponseError> {
    let failed = |_| ResponseError::UnknownServerError;
    if let Some(id) = tokens.find(&context.image(), hmac).await.map_err(failed)? {
        return Ok(id);
    }
    let Ok(Ok(_)) = tokio::time::timeout(CATCH_UP_TIMEOUT, context.quorum.read_index()).await
    else {
        return Err(ResponseError::RequestTimedOut);
    };
    let image = context.quorum.image();
    tokens.find(&image, hmac).await.map_err(failed)?.ok_or(ResponseError::DelegationTokenNotFound)
}

/// DescribeDelegationToken 1–3. Null owners select every token, and an empty list selects none.
pub(crate) async fn describe(
    context: &RequestContext,
    request: DescribeDelegationTokenRequest,
) -> DescribeDelegationTokenResponse {
    let tokens = match check_connection(context).and_then(|()| enabled(context)) {
        Ok(tokens) => tokens,
        Err(error) => return request.reject(context.version, &error.into()),
    };
    let wanted: Option<BTreeSet<String>> = request.owners.as_ref().map(|owners| {
        let name = |kind: &str, name: &str| format!("{kind}:{name}");
        owners.iter().map(|one| name(&one.principal_type, &one.principal_name)).collect()
    });
    // As in Kafka, an owner in the request also selects the tokens that it requested or may renew.
    let is_wanted = |token: &DelegationTokenRecord| {
        let mut principals = token.renewers.iter().chain([&token.owner, &token.requester]);
        wanted.as_ref().is_none_or(|wanted| principals.any(|one| wanted.contains(one)))
    };
    let all = context.image().delegation_tokens().clone();
    let mut described = Vec::new();
    for token in all.values() {
        if is_wanted(token) && may_describe(context, token) {
            // A description has the HMAC.
            if let Err(error) = check_own_token(context, token) {
                return request.reject(context.version, &error.into());
            }
            described.push(description(token, tokens, context.version));
        }
        // A long listing must not delay other connections.
        tokio::task::consume_budget().await;
    }
    DescribeDelegationTokenResponse::default().with_tokens(described)
}

fn may_describe(context: &RequestContext, token: &DelegationTokenRecord) -> bool {
    let by_id = Resource { kind: ResourceType::DelegationToken, name: &token.token_id };
    let by_owner = Resource { kind: ResourceType::User, name: &token.owner };
    token.involves(context.caller.principal.as_str())
        || context.may(Operation::Describe, by_id)
        || context.may(Operation::DescribeTokens, by_owner)
}

fn description(
    token: &DelegationTokenRecord,
    tokens: &Tokens,
    version: i16,
) -> DescribedDelegationToken {
    let renewers = token.renewers.iter().map(|renewer| {
        let (kind, name) = split(renewer);
        DescribedDelegationTokenRenewer::default()
            .with_principal_type(kind)
            .with_principal_name(name)
    });
    let (owner, requester) = (split(&token.owner), split_requester(&token.requester, version));
    DescribedDelegationToken::default()
        .with_principal_type(owner.0)
        .with_principal_name(owner.1)
        .with_token_requester_principal_type(requester.0)
        .with_token_requester_principal_name(requester.1)
        .with_issue_timestamp(token.issue_timestamp_ms)
        .with_expiry_timestamp(token.expiry_timestamp_ms)
        .with_max_timestamp(token.max_timestamp_ms)
        .with_token_id(token.token_id.clone().into())
        .with_hmac(tokens.hmac(&token.token_id))
        .with_renewers(renewers.collect())
}
