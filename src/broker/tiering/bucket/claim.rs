//! `cluster.json`, which names the one cluster that may write to a prefix.
//!
//! The cluster ID is not enough for that: nodes with wiped disks bootstrap again under the same one.
//! A store ID therefore starts with a random token that the controller has committed. The node that
//! creates the claim appends its URL's fingerprint and a random number, so two prefixes never have
//! the same ID.
//!
//! A restore marks its claim as unused, and a node removes that mark before it writes anything else.
//! A conditional write therefore decides between that node and `ottla cluster unfence`.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Bucket, BucketError, Condition, ErrorKind, Version, Written, get_if_exists, put_and_confirm,
};

pub(crate) const CLAIM_KEY: &str = "cluster.json";
const FORMAT: u32 = 1;
/// A restore raises the generation to the next multiple of this, and a quorum recovery by one. A
/// fenced cluster therefore stays fenced if its quorum is recovered.
const RESTORE_STEP: u64 = 1_000_000;

/// The content of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub cluster_id: String,
    pub store_id: String,
    pub generation: u64,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(flatten)]
    claim: Claim,
    checksum: String,
    /// Tells the writes of two concurrent restores apart, and marks the claim as unused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore_id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resumes: Option<u64>,
}

/// A claim as it was read.
#[derive(Debug)]
pub struct StoredClaim {
    pub claim: Claim,
    /// Whether a command has written it, and no node of its generation has since.
    pub(crate) is_unused: bool,
    /// The generation of a fenced cluster that may continue in this one.
    pub(crate) resumes: Option<u64>,
    pub(super) version: Version,
}

/// Why a cluster cannot use a store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    #[error(transparent)]
    Store(#[from] BucketError),
    #[error("the object store {0}; use a store with conditional writes and consistent listings")]
    Unsuitable(&'static str),
    #[error(
        "{CLAIM_KEY} in the object store is damaged, or was not written by this release of Ottla; \
         restore that object, or correct ottla.remote.url"
    )]
    Unreadable,
    #[error(
        "the prefix in ottla.remote.url belongs to cluster {found}, but this is cluster {cluster}; \
         use another prefix. If that cluster's disks were lost, this start has bootstrapped a new \
         one: stop its nodes, empty their directories, and run `ottla cluster restore` before any \
         starts again"
    )]
    ForeignCluster { found: String, cluster: String },
    #[error(
        "the prefix in ottla.remote.url has this cluster's ID, but the cluster's metadata does not \
         know it. If the nodes' disks were wiped, this start has bootstrapped a new cluster: stop \
         every node, empty their directories again, and run `ottla cluster restore` before any \
         starts. Otherwise set the URL that the other nodes have, or use an empty prefix"
    )]
    OtherStore,
    #[error(
        "the prefix in ottla.remote.url has no {CLAIM_KEY}, so it is not this cluster's store; set \
         the URL that the cluster has used, and mount it if it is a directory. Only if the object \
         was deleted, create it with: {content}"
    )]
    Lost { content: String },
    #[error(
        "the prefix in ottla.remote.url has no {CLAIM_KEY}, but it has objects such as '{key}'; \
         use an empty prefix"
    )]
    NotEmpty { key: String },
    #[error("the prefix has no {CLAIM_KEY}, so no cluster has used it; correct ottla.remote.url")]
    Unclaimed,
    #[error(
        "this cluster (generation {generation}) was replaced by a restore or a quorum recovery \
         (generation {found}), and no longer writes to or deletes from the object store; move its \
         clients to the new cluster, and stop it. If a restore was run by mistake, do not start its \
         node, and run `ottla cluster unfence`"
    )]
    Fenced { found: u64, generation: u64 },
    #[error("another process changed {CLAIM_KEY} at the same time; try again")]
    Raced,
}

impl ClaimError {
    /// Whether the error lasts until an operator acts.
    #[must_use]
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::Store(error) => error.kind == ErrorKind::Denied,
            // The damage may have happened in transit.
            Self::Unreadable | Self::Raced => false,
            _ => true,
        }
    }
}

impl Claim {
    /// Reads the claim, and writes nothing.
    pub async fn read(bucket: &dyn Bucket) -> Result<Option<Self>, ClaimError> {
        Ok(StoredClaim::read(bucket).await?.map(|stored| stored.claim))
    }

    /// Raises the generation for a restore of `cluster_id`, which fences the cluster that has the
    /// claim. That cluster may write for another `CLAIM_LEASE`.
    pub async fn take_over(
        bucket: &dyn Bucket,
        cluster_id: impl ToString,
    ) -> Result<Self, ClaimError> {
        let stored = StoredClaim::read(bucket).await?.ok_or(ClaimError::Unclaimed)?;
        stored.claim.check_cluster(&cluster_id.to_string())?;
        stored.raise(bucket, stored.claim.generation, None).await
    }

    pub(super) async fn write(
        &self,
        bucket: &dyn Bucket,
        when: Condition,
    ) -> Result<(), ClaimError> {
        store(bucket, self.encode(), when).await
    }

    pub(super) fn check_cluster(&self, cluster: &str) -> Result<(), ClaimError> {
        if self.cluster_id == cluster {
            return Ok(());
        }
        Err(ClaimError::ForeignCluster {
            found: self.cluster_id.clone(),
            cluster: cluster.to_owned(),
        })
    }

    pub fn encode(&self) -> String {
        self.encode_with(None, None)
    }

    fn encode_with(&self, restore_id: Option<String>, resumes: Option<u64>) -> String {
        let (claim, checksum) = (self.clone(), self.checksum());
        let stored = Stored { format: FORMAT, claim, checksum, restore_id, resumes };
        serde_json::to_string(&stored).expect("strings and numbers are valid JSON")
    }

    fn checksum(&self) -> String {
        let Self { cluster_id, store_id, generation } = self;
        format!(
            "{:08x}",
            crc32c::crc32c(format!("{cluster_id} {store_id} {generation}").as_bytes())
        )
    }
}

impl StoredClaim {
    pub async fn read(bucket: &dyn Bucket) -> Result<Option<Self>, ClaimError> {
        let Some(object) = get_if_exists(bucket, CLAIM_KEY).await? else { return Ok(None) };
        let stored = serde_json::from_slice::<Stored>(&object.bytes).ok();
        let stored = stored.filter(|it| it.format == FORMAT && it.checksum == it.claim.checksum());
        let Stored { claim, restore_id, resumes, .. } = stored.ok_or(ClaimError::Unreadable)?;
        Ok(Some(Self { claim, is_unused: restore_id.is_some(), resumes, version: object.version }))
    }

    /// Replaces it with an unused claim that fences every generation up to `above`.
    pub(crate) async fn raise(
        &self,
        bucket: &dyn Bucket,
        above: u64,
        resumes: Option<u64>,
    ) -> Result<Claim, ClaimError> {
        let generation = (above / RESTORE_STEP + 1).saturating_mul(RESTORE_STEP);
        let claim = Claim { generation, ..self.claim.clone() };
        let body = claim.encode_with(Some(Uuid::new_v4().simple().to_string()), resumes);
        store(bucket, body, Condition::Matches(self.version.clone())).await?;
        Ok(claim)
    }
}

async fn store(bucket: &dyn Bucket, body: String, when: Condition) -> Result<(), ClaimError> {
    match put_and_confirm(bucket, CLAIM_KEY, body.into(), when).await? {
        Written::Stored(_) => Ok(()),
        Written::Superseded(_) => Err(ClaimError::Raced),
    }
}
