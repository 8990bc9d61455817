//! SCRAM users. No response or error contains a password.

use std::collections::BTreeMap;

use axum::Json;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, ApiKey,
    alter_user_scram_credentials_request::ScramCredentialUpsertion,
};
use ottla_client::{Client, ClientError, Lane, Target, WireError, retrying};
use ottla_core::{
    base::Blocking,
    security::{
        Principal, Secret,
        acl::{ResourceType, check_user_name},
        quota::NAME_MAX_BYTES,
        scram::{ITERATIONS_MIN, ScramHash, random_salt},
    },
};
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use super::{Listing, acls};
use crate::{
    ApiError,
    call::{self, Call, Input, Params},
};

/// The same limit as for a password file.
const PASSWORD_MAX_BYTES: usize = 1_024;

#[derive(Debug, Serialize)]
pub(super) struct Users {
    users: Vec<User>,
    total: usize,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct User {
    name: String,
    credentials: Vec<Credential>,
    /// `None` without an authorizer.
    acl_count: Option<usize>,
    /// The roles that list the user.
    roles: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Credential {
    mechanism: &'static str,
    iterations: u32,
}

pub(super) async fn list(
    call: Call,
    Params(listing): Params<Listing>,
) -> Result<Json<Users>, ApiError> {
    let client = call.client()?;
    let mut users = client.describe_users(None).await?;
    users.retain(|user| listing.search.matches(&user.name));
    let (users, total) = listing.page(users)?;

    let mut warnings = Vec::new();
    let acls = acls::all(&client).await.unwrap_or_else(|error| {
        warnings.push(format!("the ACLs are not counted: {error}"));
        None
    });
    let (mut counts, mut roles) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, Vec<_>>::new());
    for acl in acls.iter().flatten().filter(|acl| acl.principal.kind() == "User") {
        *counts.entry(acl.principal.name()).or_default() += 1;
        if acl.resource_type == ResourceType::Role {
            roles.entry(acl.principal.name()).or_default().push(acl.resource_name.to_string());
        }
    }
    let credential =
        |(hash, iterations): (ScramHash, u32)| Credential { mechanism: hash.name(), iterations };
    let users = users.into_iter().map(|user| User {
        acl_count: acls.is_some().then(|| counts.get(user.name.as_str()).copied().unwrap_or(0)),
        roles: roles.remove(user.name.as_str()).unwrap_or_default(),
        credentials: user.credentials.into_iter().map(credential).collect(),
        name: user.name,
    });
    Ok(Json(Users { users: users.collect(), total, warnings }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPassword {
    name: String,
    #[serde(deserialize_with = "password")]
    password: Secret,
    /// By default the user's current mechanisms, or both for a new user.
    mechanisms: Option<Vec<String>>,
    /// Fails instead of replacing the password of an existing user.
    #[serde(default)]
    create_only: bool,
}

/// Serde's own message for a value of another type would repeat the value.
fn password<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
    let is_valid = |text: &String| {
        (1..=PASSWORD_MAX_BYTES).contains(&text.len()) && !text.contains(['\n', '\r', '\0'])
    };
    String::deserialize(deserializer).ok().filter(is_valid).map(Secret::new).ok_or_else(|| {
        D::Error::custom(format!("a password is one line of 1 to {PASSWORD_MAX_BYTES} bytes"))
    })
}

#[derive(Debug, Serialize)]
pub(super) struct Changed {
    name: String,
    result: &'static str,
}

pub(super) async fn set(
    call: Call,
    Input(input): Input<NewPassword>,
) -> Result<Json<Changed>, ApiError> {
    let (client, name) = (call.client()?, input.name);
    let current = credentials(&client, &name).await?;
    if current.is_empty() {
        check_user_name(&name).map_err(ApiError::bad_request)?;
    } else if input.create_only {
        let message = format!("user {name} already exists; change its password instead");
        return Err(ApiError::conflict(message));
    }
    let wanted = wanted_mechanisms(input.mechanisms.as_deref(), &current)?;
    let blocking = call.shared.host.blocking();
    for hash in &wanted {
        let iterations = current.iter().find(|one| one.0 == *hash);
        let iterations = iterations.map_or(ITERATIONS_MIN, |one| one.1);
        set_scram_credential(&client, blocking, &name, *hash, &input.password, iterations).await?;
    }
    // The previous password must work with no mechanism.
    for (hash, _) in &current {
        if !wanted.contains(hash) {
            client.delete_scram_credential(&name, *hash).await?;
        }
    }
    Ok(Json(Changed { name, result: if current.is_empty() { "created" } else { "updated" } }))
}

fn wanted_mechanisms(
    names: Option<&[String]>,
    current: &[(ScramHash, u32)],
) -> Result<Vec<ScramHash>, ApiError> {
    let is_wanted = |hash: &ScramHash| match names {
        Some(names) => names.iter().any(|name| name == hash.name()),
        None => current.is_empty() || current.iter().any(|one| one.0 == *hash),
    };
    let wanted: Vec<_> = ScramHash::ALL.into_iter().filter(is_wanted).collect();
    if wanted.is_empty() || names.is_some_and(|names| names.len() != wanted.len()) {
        return Err(ApiError::bad_request("choose SCRAM-SHA-256, SCRAM-SHA-512 or both"));
    }
    Ok(wanted)
}

#[derive(Debug, Deserialize)]
pub(super) struct Deletion {
    name: String,
    confirm: Option<String>,
}

pub(super) async fn delete(
    call: Call,
    Params(Deletion { name, confirm }): Params<Deletion>,
) -> Result<Json<Changed>, ApiError> {
    call::confirm(&name, confirm.as_deref())?;
    let client = call.client()?;
    if credentials(&client, &name).await?.is_empty() {
        return Err(ApiError::not_found(format!("user {name} does not exist")));
    }
    let acls = client.describe_user_acls(&name).await?;
    if !acls.is_empty() && call.caller.principal == Principal::user(&name) {
        return Err(ApiError::conflict(format!(
            "you are logged in as {name}, and would lose your rights before the deletion is \
             complete; have another administrator delete this user"
        )));
    }
    client.delete_user(&name, acls).await?;
    Ok(Json(Changed { name, result: "deleted" }))
}

/// The mechanism and iteration count of each credential. A user without any does not exist.
pub(super) async fn credentials(
    client: &Client,
    name: &str,
) -> Result<Vec<(ScramHash, u32)>, ApiError> {
    if !(1..=NAME_MAX_BYTES).contains(&name.len()) {
        return Err(ApiError::bad_request(format!("a user name has 1 to {NAME_MAX_BYTES} bytes")));
    }
    let user = client.describe_users(Some(name)).await?.pop();
    Ok(user.map(|user| user.credentials).unwrap_or_default())
}

/// Like [`Client::set_scram_credential`], but hashes on `blocking`, so that a node keeps serving.
pub async fn set_scram_credential(
    client: &Client,
    blocking: &Blocking,
    user: &str,
    hash: ScramHash,
    password: &Secret,
    iterations: u32,
) -> Result<(), ClientError> {
    let (api, subject) = (ApiKey::AlterUserScramCredentials, format!("user {user}"));
    let missing = || ClientError::Missing { api: api.into(), subject: subject.as_str().into() };
    let (password, name) = (password.clone(), user.to_owned());
    let upsertion = blocking.run(move || {
        let salt = random_salt();
        let salted_password = hash.salted_password(password.expose(), &salt, iterations);
        ScramCredentialUpsertion::default()
            .with_name(name.into())
            .with_mechanism(hash.code())
            .with_iterations(i32::try_from(iterations).unwrap_or(i32::MAX))
            .with_salt(salt.into())
            .with_salted_password(salted_password.into())
    });
    // The pool stops only when the node does.
    let upsertion = upsertion.await.map_err(|_| missing())?;
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    retrying!(client, client.deadline(), async {
        let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
        let result = response.results.first().ok_or_else(missing)?;
        let Some(error) = WireError::try_from_code(result.error_code) else { return Ok(()) };
        let message = result.error_message.as_deref().filter(|it| !it.is_empty()).map(Into::into);
        Err(ClientError::Refused {
            api: api.into(),
            subject: subject.as_str().into(),
            error,
            message,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_password_is_not_repeated() {
        for password in ["987654", r#""987654\n""#] {
            let body = format!(r#"{{"name":"alice","password":{password}}}"#);
            let error = serde_json::from_str::<NewPassword>(&body).unwrap_err().to_string();
            assert!(error.contains("one line") && !error.contains("987654"), "{error}");
        }
    }

    #[test]
    fn mechanisms_default_to_the_current_ones() {
        let current = [(ScramHash::Sha512, 8_192)];
        assert_eq!(wanted_mechanisms(None, &[]), Ok(ScramHash::ALL.to_vec()));
        assert_eq!(wanted_mechanisms(None, &current), Ok(vec![ScramHash::Sha512]));
        let names = ["SCRAM-SHA-256".to_owned(), "PLAIN".to_owned()];
        assert_eq!(wanted_mechanisms(Some(&names[..1]), &current), Ok(vec![ScramHash::Sha256]));
        assert!(wanted_mechanisms(Some(&names), &current).is_err());
        assert!(wanted_mechanisms(Some(&[]), &current).is_err());
    }
}
