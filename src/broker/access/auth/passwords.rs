//! Checks passwords that arrive in clear text: SASL PLAIN and HTTP Basic.

use std::{collections::BTreeMap, sync::LazyLock};

use ottla_core::{
    base::{Blocking, lower_thread_priority},
    security::{
        Secret,
        jaas::JaasEntry,
        scram::{ScramCredential, ScramHash},
    },
};
use ottla_metadata::MetadataImage;

use super::{AuthError, Credential, Login};

pub(super) const UNKNOWN_USER: &str = "the user does not exist";
const WRONG_PASSWORD: &str = "the password is wrong";

/// One pool for the process, so that a flood of logins takes at most these threads.
static HASHING: LazyLock<std::io::Result<Blocking>> =
    LazyLock::new(|| Blocking::threads("password", 2, 16));

/// The users of PLAIN.
#[derive(Debug)]
pub enum Passwords {
    /// The `user_NAME` options of the JAAS entry.
    Listed(BTreeMap<String, Secret>),
    /// The users that have a SCRAM credential.
    // Differs from Kafka, which needs a callback handler for any users outside the JAAS entry.
    ScramStore,
}

impl Passwords {
    /// Uses the SCRAM credentials only if the entry lists no user.
    pub(super) fn new(entry: Option<&JaasEntry>) -> Self {
        let users =
            entry.into_iter().flat_map(JaasEntry::options).filter_map(|(name, password)| {
                Some((name.strip_prefix("user_")?.to_owned(), Secret::new(password)))
            });
        let users: BTreeMap<_, _> = users.collect();
        if users.is_empty() { Self::ScramStore } else { Self::Listed(users) }
    }

    /// Whether the JAAS entry has this user with this password.
    pub(super) fn lists(&self, user: &str, password: &Secret) -> bool {
        let Self::Listed(users) = self else { return false };
        let listed = users.get(user);
        // Compares for an unknown user too, so that both take the same time.
        let matches = listed.unwrap_or(password) == password;
        matches && listed.is_some() && !password.expose().is_empty()
    }

    /// # Errors
    /// If the user is unknown or the password is wrong.
    pub(super) async fn verify(
        &self,
        image: &MetadataImage,
        user: &str,
        password: &Secret,
    ) -> Result<Login, AuthError> {
        let (is_known, matches) = match self {
            Self::Listed(users) => (users.contains_key(user), self.lists(user, password)),
            Self::ScramStore => {
                // Every stored credential must match. Otherwise a password that was changed for one
                // mechanism would stay valid here through the other.
                let stored = ScramHash::ALL.map(|hash| image.scram_credential(user, hash).cloned());
                let is_known = stored.iter().any(Option::is_some);
                let password = password.clone();
                (is_known, run_hashing(move || matches_all(stored, &password)).await?)
            }
        };
        match (is_known, matches) {
            (true, true) => {
                let credential = match self {
                    Self::Listed(_) => {
                        Some(Credential::Listed { user: user.into(), password: password.clone() })
                    }
                    Self::ScramStore => Credential::all_stored(image, user),
                };
                Ok(Login { credential, ..Login::user(user) })
            }
            (true, false) => Err(AuthError::bad_credentials(user, WRONG_PASSWORD)),
            (false, _) => Err(AuthError::bad_credentials(user, UNKNOWN_USER)),
        }
    }
}

/// Hashes for a missing credential too, so that the time does not reveal which ones exist.
fn matches_all(stored: [Option<ScramCredential>; 2], password: &Secret) -> bool {
    ScramHash::ALL.into_iter().zip(stored).fold(true, |all, (hash, stored)| {
        let is_missing = stored.is_none();
        let credential = stored.unwrap_or_else(|| ScramCredential::decoy(hash, b"", ""));
        all & (credential.matches_password(hash, password.expose()) | is_missing)
    })
}

/// Runs a password hash on a low-priority thread.
///
/// # Errors
/// If the threads could not be started.
pub(super) async fn run_hashing<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AuthError> {
    let unavailable = || AuthError::new("the node cannot start a thread to check the password");
    let hashed = HASHING.as_ref().map_err(|_| unavailable())?.run(|| {
        lower_thread_priority();
        job()
    });
    hashed.await.map_err(|_| unavailable())
}
