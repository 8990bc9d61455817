//! CreateTopics, DeleteTopics and CreatePartitions. The controller decides each topic separately.
//!
//! References: KIP-4, KIP-195, KIP-464 (defaults), KIP-516 (deletion by id), KIP-525, KIP-599.

pub(super) mod alter_configs;
pub(super) mod auto_create;
pub(super) mod can_stop;
pub(super) mod cluster;
mod command;
pub(super) mod configs;
mod connections;
pub(super) mod damage;
pub(super) mod describe;
mod diagnostics;
pub(super) mod discovery;
mod dry_run;
pub(super) mod link_audit;
pub(super) mod links;
pub(super) mod liveness;
pub(super) mod log_dirs;
pub(super) mod loggers;
pub(super) mod node_report;
pub(super) mod operator;
pub(super) mod probes;
pub(super) mod quorum;
pub(super) mod quotas;
pub(super) mod relay;
pub(super) mod restore;
pub(super) mod telemetry;
pub(super) mod tiering;

use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, TopicName, delete_topics_request::DeleteTopicState,
    delete_topics_response::DeletableTopicResult,
};
use ottla_core::{
    base::TopicId,
    protocol::{self, ResponseError},
    security::{Operation, Resource},
};
use ottla_metadata::AUDIT_TOPIC;

use self::discovery::topic_name;
use super::pipeline::{error::WireError, reject::Reject, request::RequestContext};

/// CreateTopics 2–7. The response describes a topic only if the caller may describe its configs.
pub(super) async fn create_topics(
    context: &RequestContext,
    mut request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    if protocol::dry_run::is_requested(&request) {
        return dry_run::forward(context, request).await;
    }
    // A client could otherwise choose the audit topic's retention.
    let is_reserved = context.image().is_reserved(AUDIT_TOPIC);
    let reserved = request.topics.extract_if(.., |one| is_reserved && *one.name == *AUDIT_TOPIC);
    let reserved =
        CreateTopicsRequest::default().with_topics(reserved.last().into_iter().collect());
    let error = WireError::new(ResponseError::InvalidRequest, "Only nodes create the audit topic.");
    let mut response = reserved.reject(context.version, &error);
    if !request.topics.is_empty() {
        let (timeout_ms, rejected) = (request.timeout_ms, response.topics);
        response = context.forward(request, timeout_ms).await;
        response.topics.extend(rejected);
    }
    for topic in response.topics.iter_mut().filter(|topic| topic.error_code == 0) {
        if !context.may(Operation::DescribeConfigs, Resource::topic(&topic.name)) {
            topic.topic_config_error_code = ResponseError::TopicAuthorizationFailed.code();
            (topic.num_partitions, topic.replication_factor) = (-1, -1);
            topic.configs = Some(Vec::new());
        }
    }
    response
}

/// DeleteTopics 1–6. Needs DELETE on the cluster, or DESCRIBE and DELETE on each topic. The
/// right on the cluster does not cover a service's state topic.
pub(super) async fn delete_topics(
    context: &RequestContext,
    mut request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    if !context.broker_config().delete_topic_enable {
        return request.reject(context.version, &deletion_disabled(context.version));
    }
    let mut denied = Vec::new();
    let (image, may_delete_any) =
        (context.image(), context.may(Operation::Delete, Resource::CLUSTER));
    let mut allows = |topic: &DeleteTopicState| {
        let by_id = image.topic(TopicId(topic.topic_id)).map(|known| &*known.name);
        let mut names = topic.name.iter().map(|name| name.as_str()).chain(by_id);
        (may_delete_any && !names.any(|name| image.belongs_to_service(Resource::topic(name))))
            || check_deletion(context, topic).map_err(|result| denied.push(*result)).is_ok()
    };
    request.topics.retain(&mut allows);
    request
        .topic_names
        .retain(|name| allows(&DeleteTopicState::default().with_name(Some(name.clone()))));
    denied.extend(remove_audit_topic(context, &mut request));
    let mut response = DeleteTopicsResponse::default();
    if !request.topics.is_empty() || !request.topic_names.is_empty() {
        let timeout_ms = request.timeout_ms;
        response = context.forward(request, timeout_ms).await;
    }
    response.responses.extend(denied);
    response
}

/// Removes the audit topic from a request while this node writes to it, and returns its result.
fn remove_audit_topic(
    context: &RequestContext,
    request: &mut DeleteTopicsRequest,
) -> Option<DeletableTopicResult> {
    if !context.audit.uses_topic() || !context.image().is_reserved(AUDIT_TOPIC) {
        return None;
    }
    let id = context.image().topic_by_name(AUDIT_TOPIC).map(|topic| topic.id.0);
    let is_named = |name: &TopicName| name.as_str() == AUDIT_TOPIC;
    let is_audit = |topic: &mut DeleteTopicState| {
        Some(topic.topic_id) == id || topic.name.as_ref().is_some_and(is_named)
    };
    let in_topics = request.topics.extract_if(.., is_audit).last().map(|topic| topic.topic_id);
    let in_names = request.topic_names.extract_if(.., |name| is_named(name)).count() > 0;
    let message = "The audit topic cannot be deleted while ottla.audit.destination is topic.";
    (in_topics.is_some() || in_names).then(|| {
        DeletableTopicResult::default()
            .with_name(Some(topic_name(AUDIT_TOPIC)))
            .with_topic_id(in_topics.unwrap_or_default())
            .with_error_code(deletion_disabled(context.version).code.code())
            .with_error_message(Some(message.into()))
    })
}

/// Returns the topic's result if the caller may not delete it. The result for a topic id has the
/// name only if the caller may describe the topic.
fn check_deletion(
    context: &RequestContext,
    topic: &DeleteTopicState,
) -> Result<(), Box<DeletableTopicResult>> {
    let failed = |name, error: WireError| {
        let result = DeletableTopicResult::default().with_name(name).with_topic_id(topic.topic_id);
        Box::new(
            result
                .with_error_code(error.code.code())
                .with_error_message(error.message.map(Into::into)),
        )
    };
    let (image, id) = (context.image(), TopicId(topic.topic_id));
    let name = match (&topic.name, id == TopicId::NONE) {
        (Some(name), true) => name.clone(),
        (None, false) => match image.topic(id) {
            Some(found) => topic_name(&found.name),
            // The controller may know the id already, so the request must not reach it.
            None => return Err(failed(None, ResponseError::UnknownTopicId.into())),
        },
        (name, _) => {
            let message = "Specify either the name or the id of a topic.";
            return Err(failed(
                name.clone(),
                WireError::new(ResponseError::InvalidRequest, message),
            ));
        }
    };
    let resource = Resource::topic(&name);
    context
        .authorize(Operation::Describe, resource)
        .map_err(|error| failed(topic.name.clone(), error))?;
    context.authorize(Operation::Delete, resource).map_err(|error| {
        let exists = image.topic_by_name(&name).is_some();
        failed(
            Some(name.clone()),
            if exists { error } else { ResponseError::UnknownTopicOrPartition.into() },
        )
    })
}

/// Clients before version 3 do not know the specific error code.
fn deletion_disabled(version: i16) -> WireError {
    let code = if version < 3 {
        ResponseError::InvalidRequest
    } else {
        ResponseError::TopicDeletionDisabled
    };
    WireError::new(code, "Topics cannot be deleted: delete.topic.enable is false.")
}

/// CreatePartitions 0–3.
pub(super) async fn create_partitions(
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    if request.topics.is_empty() {
        return CreatePartitionsResponse::default();
    }
    let timeout_ms = request.timeout_ms;
    context.forward(request, timeout_ms).await
}
