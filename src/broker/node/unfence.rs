//! `ottla cluster unfence`: returns the object store to the cluster that a restore has fenced.

use std::path::Path;

use ottla_core::config::Sources;
use ottla_tiering::{
    backup::{Notify, Unfence, report::UnfenceReport},
    bucket::StoredClaim,
};

use super::{
    ProcessError, RestoreError,
    restore::{Source, unusable},
};

/// Checks that the restored cluster never used the store that the file `config` names. With the
/// token of an earlier report, also lifts the fence. `notify` receives the reason of each wait.
///
/// # Errors
/// See [`RestoreError`].
pub async fn unfence_cluster(
    config: &Path,
    confirm: Option<&str>,
    notify: Notify,
) -> Result<UnfenceReport, RestoreError> {
    let config = Sources::of_process(Some(config)).load().map_err(ProcessError::from)?.config;
    let source = Source::open(&config, notify)?;
    let stored = StoredClaim::read(&source.bucket).await.map_err(unusable)?;
    let stored = stored.ok_or(RestoreError::Unclaimed)?;
    let (token, cluster_id) =
        (source.token("unfence", &stored.claim), stored.claim.cluster_id.clone());
    let unfence = Unfence::plan(&source.bucket, stored).await.map_err(unusable)?;
    if let Some(confirm) = confirm {
        if confirm != token {
            return Err(RestoreError::WrongToken);
        }
        unfence
            .apply(&source.bucket)
            .await
            .map_err(|it| RestoreError::NotUnfenced(it.to_string()))?;
    }
    Ok(UnfenceReport {
        cluster_id,
        resumed_generation: unfence.resumes,
        restored_generation: unfence.fence,
        confirmation: confirm.is_none().then_some(token),
    })
}
