//! Describes, sets and deletes SCRAM credentials (KIP-554). The password is salted here and never
//! sent. All calls are idempotent, so they are retried.

use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, ApiKey, DescribeUserScramCredentialsRequest,
    alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
    describe_user_scram_credentials_request::UserName,
};

use super::words;
use crate::{
    WireError,
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    retrying,
    security::{
        Principal, Secret,
        acl::{Acl, AclFilter, Permission, ResourceType},
        scram::{ScramHash, random_salt},
    },
};

/// A user with at least one SCRAM credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScramUser {
    pub name: String,
    /// The mechanism and iteration count of each credential.
    pub credentials: Vec<(ScramHash, u32)>,
}

impl Client {
    /// Returns the user `name` if it exists, or all users, sorted by name.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn describe_users(&self, name: Option<&str>) -> Result<Vec<ScramUser>, ClientError> {
        let names = name.map(|name| UserName::default().with_name(text(name)));
        // An empty list, because Kafka fails to reject a request whose list is null.
        let request =
            DescribeUserScramCredentialsRequest::default().with_users(Some(Vec::from_iter(names)));
        let api = ApiKey::DescribeUserScramCredentials;
        let response = retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, &request).await?;
            let message = words(&response.error_message);
            ClientError::check(api, response.error_code, message, || "users".to_owned())?;
            Ok(response)
        })?;
        let mut users = Vec::new();
        for result in &response.results {
            if result.error_code == WireError::ResourceNotFound.code() {
                continue;
            }
            let (name, message) = (result.user.to_string(), words(&result.error_message));
            ClientError::check(api, result.error_code, message, || format!("user {name}"))?;
            let credentials = result.credential_infos.iter().filter_map(|info| {
                Some((ScramHash::from_code(info.mechanism)?, info.iterations.try_into().ok()?))
            });
            users.push(ScramUser { name, credentials: credentials.collect() });
        }
        users.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(users)
    }

    /// Creates or replaces a user's credential for one mechanism. Hashes on the calling thread.
    ///
    /// # Errors
    /// The controller's rejection, or the failure to reach a broker.
    pub async fn set_scram_credential(
        &self,
        user: &str,
        hash: ScramHash,
        password: &Secret,
        iterations: u32,
    ) -> Result<(), ClientError> {
        let salt = random_salt();
        let salted_password = hash.salted_password(password.expose(), &salt, iterations);
        let upsertion = ScramCredentialUpsertion::default()
            .with_name(text(user))
            .with_mechanism(hash.code())
            .with_iterations(i32::try_from(iterations).unwrap_or(i32::MAX))
            .with_salt(salt.into())
            .with_salted_password(salted_password.into());
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
        self.alter_user(user, &request).await
    }

    /// Deletes a user's credential for one mechanism, if it exists.
    ///
    /// # Errors
    /// The controller's rejection, or the failure to reach a broker.
    pub async fn delete_scram_credential(
        &self,
        user: &str,
        hash: ScramHash,
    ) -> Result<(), ClientError> {
        let deletion =
            ScramCredentialDeletion::default().with_name(text(user)).with_mechanism(hash.code());
        let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
        match self.alter_user(user, &request).await {
            Err(error) if error.wire() == Some(WireError::ResourceNotFound) => Ok(()),
            outcome => outcome,
        }
    }

    /// The ACLs and role memberships that name a user. A cluster without an authorizer has none.
    ///
    /// # Errors
    /// The broker's rejection, or the failure to reach it.
    pub async fn describe_user_acls(&self, user: &str) -> Result<Vec<Acl>, ClientError> {
        let principal = Principal::user(user);
        let filter = AclFilter { principal: Some(principal.as_str()), ..AclFilter::default() };
        match self.describe_acls(filter).await {
            Err(error) if error.wire() == Some(WireError::SecurityDisabled) => Ok(Vec::new()),
            acls => acls,
        }
    }

    /// Deletes a user's credentials and `acls`, which come from [`Self::describe_user_acls`].
    ///
    /// The user exists until it has no right left, so an interrupted call can be repeated. Its
    /// denials go last, so it gains nothing meanwhile.
    ///
    /// # Errors
    /// The controller's rejection, or the failure to reach a broker.
    pub async fn delete_user(&self, user: &str, mut acls: Vec<Acl>) -> Result<(), ClientError> {
        /// Even the largest ACLs then stay within a request's size limit.
        const BATCH: usize = 1_000;
        // A role can deny what the user's own ACLs allow.
        acls.sort_by_key(|acl| acl.resource_type == ResourceType::Role);
        let (denials, rights): (Vec<_>, Vec<_>) =
            acls.into_iter().partition(|acl| acl.permission == Permission::Deny);
        for batch in rights.chunks(BATCH) {
            self.delete_acls(batch).await?;
        }
        for hash in ScramHash::ALL {
            self.delete_scram_credential(user, hash).await?;
        }
        for batch in denials.chunks(BATCH) {
            self.delete_acls(batch).await?;
        }
        Ok(())
    }

    async fn alter_user(
        &self,
        user: &str,
        request: &AlterUserScramCredentialsRequest,
    ) -> Result<(), ClientError> {
        let (api, subject) = (ApiKey::AlterUserScramCredentials, || format!("user {user}"));
        retrying!(self, self.deadline(), async {
            let response = self.call(Target::Any, Lane::GENERAL, request).await?;
            let missing = || ClientError::Missing { api: api.into(), subject: subject().into() };
            let result = response.results.first().ok_or_else(missing)?;
            ClientError::check(api, result.error_code, words(&result.error_message), subject)
        })
    }
}
