//! Creates the superuser that `ottla.bootstrap.superuser.name` names, once per cluster.
//!
//! The user is an ordinary change to the metadata and not part of the bootstrap entry, which must be
//! identical on every voter. Each node with the setting requests it, and the controller applies the
//! first request. From then on no node reads the password file.

use std::{sync::Arc, time::Duration};

use tokio::{
    task::JoinSet,
    time::{self, Instant},
};
use tracing::{info, warn};

use super::StartError;
use crate::{
    auth::Authenticator,
    base::Blocking,
    cluster::{Controllers, view::Published},
    config::{NodeConfig, SuperuserError},
    controller::{BootstrapSuperuserRequest, Request, Response},
    metadata::{ConfigResource, MetadataImage, features, records::UserScramCredentialRecord},
    security::scram::{ITERATIONS_MIN, ScramCredential, ScramHash},
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A superuser that the cluster has not created yet.
pub(super) struct PendingSuperuser(BootstrapSuperuserRequest);

impl PendingSuperuser {
    /// Reads and hashes the password, unless `image` shows that it is not needed.
    ///
    /// # Errors
    /// If the password is needed and cannot be read.
    pub(super) async fn prepare(
        config: &Arc<NodeConfig>,
        image: &MetadataImage,
        blocking: &Blocking,
    ) -> Result<Option<Self>, StartError> {
        let name = config.bootstrap_superuser_name();
        let Some(name) = name.filter(|name| !image.has_bootstrapped_superuser(name)) else {
            return Ok(None);
        };
        let mut credentials = Vec::new();
        if !image.has_scram_user(name) {
            let config = Arc::clone(config);
            let hashed = blocking.run(move || hash_password(&config)).await?;
            credentials = hashed.map_err(|error| StartError::Security(error.into()))?;
        }
        Ok(Some(Self(BootstrapSuperuserRequest { name: name.to_owned(), credentials })))
    }

    /// Returns once this node serves from an image with the user. If the metadata version is too low,
    /// it returns immediately, and a task creates the user after the upgrade.
    pub(super) async fn create(
        self,
        published: Published,
        controllers: Controllers,
        tasks: &mut JoinSet<()>,
    ) {
        if is_supported(&published.image()) {
            return self.request(published, controllers).await;
        }
        warn!(
            user = self.0.name,
            "the bootstrap superuser needs {} {}: upgrade every node, then run 'ottla feature \
             upgrade'",
            features::METADATA_VERSION,
            features::SECURITY
        );
        tasks.spawn(self.request(published, controllers));
    }

    async fn request(self, published: Published, controllers: Controllers) {
        let user = self.0.name.as_str();
        published.wait_until(is_supported).await;
        loop {
            let request = Request::BootstrapSuperuser(self.0.clone());
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            match controllers.request(request, None, deadline).await {
                Ok((Response::BootstrapSuperuser(done), _)) if done.error_code == 0 => break,
                outcome => warn!(user, ?outcome, "cannot create the bootstrap superuser; retrying"),
            }
            time::sleep(RETRY_PAUSE).await;
        }
        published.wait_until(|image| image.has_bootstrapped_superuser(user)).await;
        info!(user, "the bootstrap superuser exists; its password file is no longer needed");
    }
}

/// No client could log in, not even to raise the metadata version.
#[derive(Debug, thiserror::Error)]
#[error(
    "every listener needs a SCRAM user, but users need {feature} {level}. Start with a PLAINTEXT \
     listener ('ottla dev' without --secure), and run 'ottla feature upgrade {feature}={level}'",
    feature = features::METADATA_VERSION,
    level = features::SECURITY
)]
struct LockedOut;

/// Fails if the listeners admit only stored users, and the cluster cannot store any yet.
pub(super) fn check_login_is_possible(
    config: &NodeConfig,
    image: &MetadataImage,
    authenticator: &Authenticator,
) -> Result<(), StartError> {
    let broker = image.config(&ConfigResource::broker(config.node_id));
    if !is_supported(image) && authenticator.needs_stored_users(config.layers(&broker, &())) {
        return Err(StartError::Security(LockedOut.into()));
    }
    Ok(())
}

fn is_supported(image: &MetadataImage) -> bool {
    image.metadata_version() >= features::SECURITY
}

fn hash_password(config: &NodeConfig) -> Result<Vec<UserScramCredentialRecord>, SuperuserError> {
    let superuser = config.bootstrap_superuser()?;
    let records = superuser.iter().flat_map(|user| {
        ScramHash::ALL.map(|hash| {
            let credential =
                ScramCredential::from_password(hash, user.password.expose(), ITERATIONS_MIN);
            UserScramCredentialRecord::new(&user.name, hash, Some(&credential))
        })
    });
    Ok(records.collect())
}
