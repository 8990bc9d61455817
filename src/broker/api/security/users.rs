//! DescribeUserScramCredentials and AlterUserScramCredentials. The node answers the first from its
//! image, and the controller decides the second.
//!
//! References: KIP-554.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    describe_user_scram_credentials_response::{
        CredentialInfo, DescribeUserScramCredentialsResult,
    },
};
use ottla_core::{
    protocol::ResponseError,
    security::{Principal, scram::ScramHash},
};
use ottla_metadata::MetadataImage;
use tracing::warn;

use crate::pipeline::request::RequestContext;

/// DescribeUserScramCredentials 0. A request without names describes every user.
pub(crate) async fn describe_credentials(
    context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let image = context.image();
    let mut is_repeated = BTreeMap::new();
    for user in request.users.iter().flatten() {
        is_repeated.entry(user.name.as_str()).and_modify(|again| *again = true).or_insert(false);
    }
    if is_repeated.is_empty() {
        is_repeated.extend(image.scram_users().map(|user| (user, false)));
    }
    let results = is_repeated.into_iter().map(|(user, again)| describe(&image, user, again));
    DescribeUserScramCredentialsResponse::default().with_results(results.collect())
}

fn describe(
    image: &MetadataImage,
    user: &str,
    is_repeated: bool,
) -> DescribeUserScramCredentialsResult {
    let result = DescribeUserScramCredentialsResult::default().with_user(user.to_owned().into());
    let (error, message) = if is_repeated {
        (ResponseError::DuplicateResource, "The request names this user twice.")
    } else if image.has_scram_user(user) {
        let infos = ScramHash::ALL.into_iter().filter_map(|hash| {
            let iterations = image.scram_credential(user, hash)?.iterations;
            let info = CredentialInfo::default().with_mechanism(hash.code());
            Some(info.with_iterations(i32::try_from(iterations).unwrap_or(i32::MAX)))
        });
        return result.with_credential_infos(infos.collect());
    } else {
        (ResponseError::ResourceNotFound, "The user has no SCRAM credentials.")
    };
    result.with_error_code(error.code()).with_error_message(Some(message.into()))
}

/// AlterUserScramCredentials 0.
pub(crate) async fn alter_credentials(
    context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let before = context.image();
    let users = BTreeSet::from_iter(request.deletions.iter().map(|one| one.name.to_string()));
    let response = context.forward(request, context.broker_config().request_timeout_ms).await;
    let image = context.image();
    if let Some(credential) = &context.caller.credential {
        for result in response.results.iter().filter(|result| result.error_code == 0) {
            credential.follow_own_change(&result.user, &image);
        }
    }
    // Memberships remain like ACLs, because the user may also log in without a password. But Kafka's
    // tools, which delete a user's ACLs with it, cannot see them.
    for user in
        users.iter().filter(|user| before.has_scram_user(user) && !image.has_scram_user(user))
    {
        let roles = Vec::from_iter(image.acls().roles_listing(&Principal::user(user)));
        if !roles.is_empty() {
            warn!(
                user,
                ?roles,
                "a deleted user is still a member of roles; run 'ottla role remove'"
            );
        }
    }
    response
}
