//! Creates the users of `ottla.bootstrap.superuser.name`, `ottla.bootstrap.scram.users` and
//! `kafka-storage format`, each once per cluster. All use the same request, which grants no rights.
//!
//! A user is an ordinary change to the metadata and not part of the bootstrap entry, which must be
//! identical on every voter. Each node with the setting requests it, and the controller applies the
//! first request. From then on no node reads the password file.

use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::Arc, time::Duration};

use ottla_cluster::{Controllers, view::Published};
use ottla_controller::{BootstrapSuperuserRequest, Request, Response};
use ottla_core::{
    config::NodeConfig,
    security::{
        Secret,
        first_users::{self, Credential},
        scram::{ITERATIONS_MIN, ScramCredential, ScramHash},
    },
};
use ottla_metadata::{MetadataImage, records::UserScramCredentialRecord};
use tokio::time::{self, Instant};
use tracing::{info, warn};

use super::{Seams, StartError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A user that the cluster has not created yet.
pub(super) struct PendingUser(BootstrapSuperuserRequest);

impl PendingUser {
    /// Hashes the passwords of the users that `image` lacks. The superuser comes first.
    ///
    /// # Errors
    /// If the superuser's password is needed and cannot be read, or the formatted users cannot.
    pub(super) async fn prepare(
        config: &Arc<NodeConfig>,
        image: &MetadataImage,
        seams: &Seams,
    ) -> Result<Vec<Self>, StartError> {
        let blocking = &seams.log_io;
        let mut users: Vec<(String, BTreeMap<ScramHash, Secret>)> = Vec::new();
        let name = config.bootstrap_superuser_name();
        if let Some(name) = name.filter(|name| !image.has_bootstrapped_superuser(name)) {
            let mut superuser = None;
            if !image.has_scram_user(name) {
                let config = Arc::clone(config);
                let read = blocking.run(move || config.bootstrap_superuser()).await?;
                superuser = read.map_err(|error| StartError::Security(error.into()))?;
            }
            let passwords = superuser
                .into_iter()
                .flat_map(|user| ScramHash::ALL.map(|hash| (hash, user.password.clone())));
            users.push((name.to_owned(), passwords.collect()));
        }
        for (name, passwords) in config.bootstrap_scram_users() {
            if !image.has_bootstrapped_superuser(&name) {
                users.push((name, passwords));
            }
        }
        let mut pending = Vec::new();
        for (name, passwords) in users {
            pending.push(blocking.run(move || Self::hashing(name, &passwords)).await?);
        }
        let Some(directory) = seams.first_users.clone() else { return Ok(pending) };
        let path = directory.join(first_users::FILE);
        let formatted = blocking.run(move || first_users::read(&directory)).await?;
        let formatted =
            formatted.map_err(|cause| StartError::Security(Unreadable { path, cause }.into()))?;
        for (name, mut stored) in formatted {
            if pending.iter().any(|configured| configured.0.name == name) {
                warn!(user = name, "the configured password wins over that of kafka-storage");
            } else if !image.has_bootstrapped_superuser(&name) {
                let credentials = ScramHash::ALL.into_iter().filter_map(|hash| {
                    let Credential { salt, stored_key, server_key, iterations } =
                        stored.remove(hash.name())?;
                    Some((hash, ScramCredential { salt, stored_key, server_key, iterations }))
                });
                pending.push(Self::new(name, credentials.collect()));
            }
        }
        Ok(pending)
    }

    /// A user that already exists needs no password.
    fn hashing(name: String, passwords: &BTreeMap<ScramHash, Secret>) -> Self {
        let credential = |(&hash, password): (&ScramHash, &Secret)| {
            (hash, ScramCredential::from_password(hash, password.expose(), ITERATIONS_MIN))
        };
        Self::new(name, passwords.iter().map(credential).collect())
    }

    fn new(name: String, credentials: BTreeMap<ScramHash, ScramCredential>) -> Self {
        let record = |(hash, one)| UserScramCredentialRecord::new(&name, hash, Some(&one));
        let credentials = credentials.into_iter().map(record).collect();
        Self(BootstrapSuperuserRequest { name, credentials })
    }

    /// Returns once this node serves from an image with the user.
    pub(super) async fn create(self, published: &Published, controllers: &Controllers) {
        let user = self.0.name.as_str();
        loop {
            let request = Request::BootstrapSuperuser(self.0.clone());
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            match controllers.request(request, None, deadline).await {
                Ok((Response::BootstrapSuperuser(done), _)) if done.error_code == 0 => break,
                outcome => warn!(user, ?outcome, "cannot create the bootstrap user; retrying"),
            }
            time::sleep(RETRY_PAUSE).await;
        }
        published.wait_until(|image| image.has_bootstrapped_superuser(user)).await;
        info!(user, "the bootstrap user exists; its configured password is no longer needed");
    }
}

/// Deletes the file of `kafka-storage format`, so that no later start depends on it. Call it after
/// [`PendingUser::create`].
pub(super) async fn remove_file(seams: &Seams) -> Result<(), StartError> {
    let Some(directory) = &seams.first_users else { return Ok(()) };
    let path = directory.join(first_users::FILE);
    let remove = move || match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(path = %path.display(), %error, "cannot delete this file; it is no longer needed");
        }
        _ => {}
    };
    Ok(seams.log_io.run(remove).await?)
}

#[derive(Debug, thiserror::Error)]
#[error("cannot read the first users from {}: {cause}", path.display())]
struct Unreadable {
    path: PathBuf,
    cause: io::Error,
}
