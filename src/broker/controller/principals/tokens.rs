//! Creates, renews, expires and removes delegation tokens.
//!
//! These requests are Ottla's own, because Kafka's identify a token by its HMAC. The broker that
//! serves the client translates them, so the controller and its stored responses never hold an HMAC.
//! The broker also supplies the time, because the controller reads no clock.
//!
//! References: KIP-48, KIP-373.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use ottla_metadata::{MetadataImage, records::DelegationTokenRecord};
use prost::Message as _;

use crate::{Decision, View, draft::Draft};

// Differs from Kafka: it has no limits, although a client needs no ACL to create a token.
const TOKENS_MAX: usize = 100_000;
pub(crate) const TOKENS_PER_REQUESTER_MAX: usize = 10_000;
const TOKEN_MAX_BYTES: usize = 2 << 10;
/// Each renewer takes far more memory than its encoding.
const RENEWERS_MAX: usize = 16;

/// A change to the delegation tokens.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DelegationTokenRequest {
    /// The sender's wall clock.
    #[prost(int64, tag = "1")]
    pub now_ms: i64,
    #[prost(oneof = "TokenChange", tags = "2, 3, 4")]
    pub change: Option<TokenChange>,
    /// The client's name, if it logged in with SCRAM credentials. The user may have been deleted
    /// since the broker accepted the request.
    #[prost(string, optional, tag = "5")]
    pub user: Option<String>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum TokenChange {
    #[prost(message, tag = "2")]
    Create(DelegationTokenRecord),
    #[prost(message, tag = "3")]
    SetExpiry(TokenExpiry),
    /// Removes every expired token.
    #[prost(message, tag = "4")]
    RemoveExpired(()),
}

/// Renews or expires a token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TokenExpiry {
    #[prost(string, tag = "1")]
    pub token_id: String,
    /// The client, which must be the token's owner or a renewer.
    #[prost(string, tag = "2")]
    pub principal: String,
    /// The time from now until the token expires. A negative period removes it.
    #[prost(int64, tag = "3")]
    pub period_ms: i64,
    /// Whether the client sent RenewDelegationToken, which reports expiry before a wrong principal.
    #[prost(bool, tag = "4")]
    pub is_renewal: bool,
}

/// The response to a [`DelegationTokenRequest`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct DelegationTokenResponse {
    #[prost(int32, tag = "1")]
    pub error_code: i32,
    #[prost(int64, tag = "2")]
    pub expiry_timestamp_ms: i64,
    /// Whether the error comes from the memory budget.
    #[prost(bool, tag = "3")]
    pub(crate) is_over_budget: bool,
}

pub(crate) fn change(
    view: &View<'_>,
    request: DelegationTokenRequest,
) -> Decision<DelegationTokenResponse> {
    let DelegationTokenRequest { now_ms, change, user } = request;
    let mut draft = Draft::within_budgets(view);
    let mut is_over_budget = false;
    let expiry = match change {
        _ if user.as_deref().is_some_and(|user| !view.image.has_scram_user(user)) => {
            Err(ResponseError::DelegationTokenRequestNotAllowed)
        }
        Some(TokenChange::Create(token)) => check_new(view.image, &token).and_then(|()| {
            let expiry_ms = token.expiry_timestamp_ms;
            let added = draft.add(vec![token.into()]);
            is_over_budget = added.is_err();
            added.map(|()| expiry_ms).map_err(|refusal| refusal.error)
        }),
        Some(TokenChange::SetExpiry(change)) => set_expiry(view.image, &mut draft, &change, now_ms),
        Some(TokenChange::RemoveExpired(())) => {
            let tokens = view.image.delegation_tokens().values();
            for token in tokens.filter(|token| token.is_expired(now_ms)) {
                draft.add_alone(DelegationTokenRecord::removal(&token.token_id));
            }
            Ok(now_ms)
        }
        None => Err(ResponseError::InvalidRequest),
    };
    draft.decide(DelegationTokenResponse {
        error_code: expiry.err().map_or(0, |error| error.code().into()),
        expiry_timestamp_ms: expiry.unwrap_or(0),
        is_over_budget,
    })
}

/// Removes the tokens that deleted principals own or requested, because both know the HMAC. They
/// also stop being renewers, or a new user with such a name could read it.
// Differs from Kafka: there a token outlives its user.
pub(super) fn revoke(image: &MetadataImage, draft: &mut Draft, deleted: &BTreeSet<String>) {
    if deleted.is_empty() {
        return;
    }
    for token in image.delegation_tokens().values() {
        if deleted.contains(&token.owner) || deleted.contains(&token.requester) {
            draft.add_alone(DelegationTokenRecord::removal(&token.token_id));
        } else if token.renewers.iter().any(|renewer| deleted.contains(renewer)) {
            let mut token = DelegationTokenRecord::clone(token);
            token.renewers.retain(|renewer| !deleted.contains(renewer));
            draft.add_alone(token);
        }
    }
}

fn check_new(image: &MetadataImage, token: &DelegationTokenRecord) -> Result<(), ResponseError> {
    let tokens = image.delegation_tokens();
    if tokens.contains_key(token.token_id.as_str()) {
        return Err(ResponseError::DuplicateResource);
    }
    let of_requester = || tokens.values().filter(|one| one.requester == token.requester).count();
    let is_full = tokens.len() >= TOKENS_MAX
        || (tokens.len() >= TOKENS_PER_REQUESTER_MAX && of_requester() >= TOKENS_PER_REQUESTER_MAX);
    // The groups have the limits of a login.
    let bytes = DelegationTokenRecord { groups: Vec::new(), ..token.clone() }.encoded_len();
    if is_full || token.renewers.len() > RENEWERS_MAX || bytes > TOKEN_MAX_BYTES {
        return Err(ResponseError::PolicyViolation);
    }
    Ok(())
}

fn set_expiry(
    image: &MetadataImage,
    draft: &mut Draft,
    change: &TokenExpiry,
    now_ms: i64,
) -> Result<i64, ResponseError> {
    let token = image.delegation_tokens().get(change.token_id.as_str());
    let token = token.ok_or(ResponseError::DelegationTokenNotFound)?;
    if change.is_renewal && token.is_expired(now_ms) {
        return Err(ResponseError::DelegationTokenExpired);
    }
    if !token.is_renewable_by(&change.principal) {
        return Err(ResponseError::DelegationTokenOwnerMismatch);
    }
    if change.period_ms < 0 {
        draft.add_alone(DelegationTokenRecord::removal(&token.token_id));
        return Ok(now_ms);
    }
    if token.is_expired(now_ms) {
        return Err(ResponseError::DelegationTokenExpired);
    }
    let expiry_timestamp_ms = token.max_timestamp_ms.min(now_ms.saturating_add(change.period_ms));
    let token = DelegationTokenRecord::clone(token);
    draft.add_alone(DelegationTokenRecord { expiry_timestamp_ms, ..token });
    Ok(expiry_timestamp_ms)
}
