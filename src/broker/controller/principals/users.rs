//! AlterUserScramCredentials, and the creation of the bootstrap superuser.
//!
//! The salted password of a request is never stored, only the keys that are derived from it.
//!
//! References: KIP-554, KIP-900.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::{
    ResponseError,
    messages::{
        AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
        alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
        alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
    },
};
use ottla_core::security::{
    Principal,
    scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash},
};
use ottla_metadata::{
    MetadataImage,
    records::{BootstrapSuperuserRecord, UserScramCredentialRecord},
};

use super::tokens;
use crate::{
    Decision, Refusal, View,
    draft::{Draft, wire},
};

// Differs from Kafka: it has no limits, but a login must fit in the memory of an unauthenticated
// connection.
const NAME_MAX_BYTES: usize = 4_096;
const SALT_MAX_BYTES: usize = 1_024;

/// As in Kafka, a request may name a user only once, even for different mechanisms.
pub(crate) fn alter(
    view: &View<'_>,
    request: &AlterUserScramCredentialsRequest,
) -> Decision<AlterUserScramCredentialsResponse> {
    let deletions = request.deletions.iter().map(|one| (&one.name, delete(view.image, one)));
    let upsertions = request.upsertions.iter().map(|one| (&one.name, upsert(one)));
    let mut changes = BTreeMap::new();
    for (user, change) in deletions.chain(upsertions) {
        let repeated = |earlier: &mut Result<_, Refusal>| {
            if earlier.is_ok() {
                let message = "The request changes this user twice. Send one request per change.";
                *earlier = Err(Refusal::new(ResponseError::DuplicateResource, message));
            }
        };
        changes.entry(user).and_modify(repeated).or_insert(change);
    }
    let mut draft = Draft::within_budgets(view);
    let deleted = changes.values().flatten().filter(|record| deletes_user(view.image, record));
    let deleted: BTreeSet<_> =
        deleted.map(|record| Principal::user(&record.name).to_string()).collect();
    // First, because the records may span entries. After a failover between them, the user still
    // exists, so the deletion can be repeated.
    tokens::revoke(view.image, &mut draft, &deleted);
    let results = changes.into_iter().map(|(user, change)| {
        let (code, message) = wire(&change.and_then(|record| draft.add(vec![record.into()])));
        AlterUserScramCredentialsResult::default()
            // A copy, because a slice would keep the request's salted passwords in memory.
            .with_user(user.to_string().into())
            .with_error_code(code)
            .with_error_message(message)
    });
    let response = AlterUserScramCredentialsResponse::default().with_results(results.collect());
    draft.decide(response)
}

/// Whether `record` removes the last credential of its user.
fn deletes_user(image: &MetadataImage, record: &UserScramCredentialRecord) -> bool {
    let stored = ScramHash::ALL.map(|hash| image.scram_credential(&record.name, hash));
    record.removed && stored.into_iter().flatten().count() == 1
}

fn unacceptable(message: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::UnacceptableCredential, message)
}

/// The checks that deletions and upsertions share.
fn check(user: &str, mechanism: i8) -> Result<ScramHash, Refusal> {
    if !(1..=NAME_MAX_BYTES).contains(&user.len()) {
        return Err(unacceptable(format!("A user name must have 1 to {NAME_MAX_BYTES} bytes.")));
    }
    ScramHash::from_code(mechanism).ok_or_else(|| {
        let message = "The mechanism is unknown. Use SCRAM-SHA-256 or SCRAM-SHA-512.";
        Refusal::new(ResponseError::UnsupportedSaslMechanism, message)
    })
}

fn delete(
    image: &MetadataImage,
    deletion: &ScramCredentialDeletion,
) -> Result<UserScramCredentialRecord, Refusal> {
    let hash = check(&deletion.name, deletion.mechanism)?;
    if image.scram_credential(&deletion.name, hash).is_none() {
        let message = "The user has no credential for this mechanism.";
        return Err(Refusal::new(ResponseError::ResourceNotFound, message));
    }
    Ok(UserScramCredentialRecord::new(&deletion.name, hash, None))
}

fn upsert(upsertion: &ScramCredentialUpsertion) -> Result<UserScramCredentialRecord, Refusal> {
    let ScramCredentialUpsertion { name, salt, salted_password, .. } = upsertion;
    let hash = check(name, upsertion.mechanism)?;
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
        return Err(unacceptable(format!(
            "The iteration count must be between {ITERATIONS_MIN} and {ITERATIONS_MAX}."
        )));
    }
    if salt.len() > SALT_MAX_BYTES {
        return Err(unacceptable(format!("A salt may have at most {SALT_MAX_BYTES} bytes.")));
    }
    // Differs from Kafka: it stores such a credential, which no password matches.
    let hash_bytes = hash.output_bytes();
    if salted_password.len() != hash_bytes {
        return Err(unacceptable(format!("The salted password must have {hash_bytes} bytes.")));
    }
    let credential = ScramCredential::from_salted_password(hash, salted_password, salt, iterations);
    Ok(UserScramCredentialRecord::new(name, hash, Some(&credential)))
}

/// Creates the superuser that a node's file names, unless that was done before.
#[derive(Clone, PartialEq, prost::Message)]
pub struct BootstrapSuperuserRequest {
    #[prost(string, tag = "1")]
    pub name: String,
    /// Ignored if the user exists.
    #[prost(message, repeated, tag = "2")]
    pub credentials: Vec<UserScramCredentialRecord>,
}

/// The response to a [`BootstrapSuperuserRequest`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct BootstrapSuperuserResponse {
    #[prost(int32, tag = "1")]
    pub error_code: i32,
}

pub(crate) fn bootstrap(
    view: &View<'_>,
    request: BootstrapSuperuserRequest,
) -> Decision<BootstrapSuperuserResponse> {
    let mut draft = Draft::new(view.image);
    let BootstrapSuperuserRequest { name, mut credentials } = request;
    if view.image.has_scram_user(&name) {
        credentials.clear();
    }
    let created = if view.image.has_bootstrapped_superuser(&name) {
        Ok(())
    } else {
        let marker = BootstrapSuperuserRecord { name };
        draft.add(credentials.into_iter().map(Into::into).chain([marker.into()]).collect())
    };
    draft.decide(BootstrapSuperuserResponse { error_code: wire(&created).0.into() })
}
