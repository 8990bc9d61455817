//! A dry run of a sequence of changes: a private tagged field of a CreateTopics without topics.
//!
//! The request's field is a JSON list of [`Step`]s. The response's field is a [`Rejection`], or `null`
//! if every step would succeed. A cluster without the extension omits the field.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    ResponseError,
    messages::{CreateTopicsRequest, CreateTopicsResponse},
};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = crate::protocol::tags::DRY_RUN;
/// The size limit of the request's field.
pub const MAX_BYTES: usize = 4 << 20;

/// One request. It does not implement `Debug`, because a config can be a secret.
#[derive(Serialize, Deserialize)]
pub enum Step {
    /// `kind` is Kafka's resource type. A key without a value is unset.
    AlterConfigs { kind: i8, name: String, values: Vec<(String, Option<String>)> },
    /// A count of -1 selects the default.
    CreateTopic { name: String, partitions: i32, factor: i16, configs: Vec<(String, String)> },
    /// `count` includes the existing partitions.
    AddPartitions { name: String, count: i32 },
    /// The topic, partition and target replicas of each move.
    Reassign(Vec<(String, i32, Vec<i32>)>),
    /// The topic's name.
    DeleteTopic(String),
    /// A key without a value is removed.
    AlterQuotas { entity: Vec<(String, Option<String>)>, values: Vec<(String, Option<f64>)> },
    /// The bytes of text in each new ACL. Steps with ACLs come last.
    CreateAcls(Vec<u32>),
    /// The bytes of text in each deleted ACL.
    DeleteAcls(Vec<u32>),
}

/// The first failure.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rejection {
    /// The index of the step. `None` if the dry run itself failed.
    pub step: Option<usize>,
    /// The index of the ACL in that step.
    pub acl: Option<usize>,
    pub code: i16,
    pub message: String,
}

impl Rejection {
    #[must_use]
    pub fn new(step: Option<usize>, error: ResponseError, message: &str) -> Self {
        Self { step, acl: None, code: error.code(), message: message.to_owned() }
    }
}

/// Older brokers forward the field without authorizing its steps, but only together with topics.
#[must_use]
pub fn is_requested(request: &CreateTopicsRequest) -> bool {
    request.topics.is_empty() && request.unknown_tagged_fields.contains_key(&TAG)
}

/// Decodes a request's field.
///
/// # Errors
/// If it is missing, malformed or too large.
pub fn steps(request: &CreateTopicsRequest) -> Result<Vec<Step>, Rejection> {
    let field = request.unknown_tagged_fields.get(&TAG).filter(|field| field.len() <= MAX_BYTES);
    field.and_then(|field| serde_json::from_slice(field).ok()).ok_or_else(|| {
        let message = "The plan is malformed or too large. Use the CLI of the cluster's release.";
        Rejection::new(None, ResponseError::InvalidRequest, message)
    })
}

/// Encodes the outcome of a dry run.
#[must_use]
pub fn response(rejection: Option<Rejection>) -> CreateTopicsResponse {
    let json = serde_json::to_vec(&rejection).expect("a rejection has only numbers and text");
    CreateTopicsResponse::default().with_unknown_tagged_field(TAG, Bytes::from(json))
}
