//! Returns a prefix to the cluster that a restore has fenced, if the restored cluster never used it.
//!
//! No fence is lowered. The claim rises above the restore's generation, which fences the restored
//! node, and names the generation that may resume. That cluster raises its own to the claim's, and
//! its leaders then outrank the fences in the manifests.

use super::{Error, Survey, catalog};
use crate::bucket::{Bucket, StoredClaim};

/// The change that lifts the fence.
#[derive(Debug)]
pub struct Unfence {
    stored: StoredClaim,
    /// The generation of the cluster that used the prefix last.
    pub resumes: u64,
    /// The highest generation of the claim and the manifests.
    pub fence: u64,
}

impl Unfence {
    /// Only reads. `stored` must have been read before this call.
    pub async fn plan(bucket: &dyn Bucket, stored: StoredClaim) -> Result<Self, Error> {
        let (fenced, uploaded) = Survey::take(bucket, |_| true, None).await?.generations();
        // Release 0.3.0 does not mark the claim as used, so its backups and chunks must show that.
        let claimed = if stored.is_unused { 1 } else { stored.claim.generation };
        let resumes = claimed.max(uploaded).max(catalog::newest_generation(bucket).await?);
        // An operator may have put an earlier claim back.
        let fence = stored.claim.generation.max(fenced);
        if resumes >= fence {
            return Err(Error::InUse(resumes));
        }
        Ok(Self { stored, resumes, fence })
    }

    /// Fails if a restored node has started since the claim was read. It can be repeated.
    pub async fn apply(&self, bucket: &dyn Bucket) -> Result<(), Error> {
        // The cluster may be about to record the generation that an earlier run has offered.
        if self.stored.resumes != Some(self.resumes) {
            self.stored.raise(bucket, self.fence, Some(self.resumes)).await?;
        }
        // A later restore would lower the groups' offsets to these ends.
        catalog::delete_ends(bucket, self.resumes + 1..=self.fence).await
    }
}
