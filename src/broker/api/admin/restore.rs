//! Authorizes, audits and serves `ottla topic restore`, as [`ottla_tiering::backup::report`]
//! describes it.
//!
//! A dry run needs Describe on the cluster, and shows only topics that the caller may describe. A
//! restore needs Alter on the cluster, because the ACLs of a deleted topic may be gone.

use std::time::Duration;

use ottla_controller::{Request, Response, RestoreStep};
use ottla_core::{
    base::TopicId,
    protocol::ResponseError as E,
    security::{Operation, Resource},
};
use ottla_metadata::RestoredTopic;
use ottla_tiering::{
    backup::{
        self, StoredTopic, Survey,
        report::{Records, TopicReport, TopicRequest},
    },
    bucket::SharedBucket,
    tier::TOPICS,
};
use tokio::time::Instant;

use super::{
    command::{self, Change},
    quorum::unanswered,
};
use crate::pipeline::{error::WireError, request::RequestContext};

const REQUEST_MAX_BYTES: usize = 4 << 10;
const NEEDS_KEY: &str = "its copy is encrypted with a key that ottla.remote.encryption.key does not \
                         list; add that key on every node, and restart them";
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves the tagged field of a DescribeQuorum request, and returns the result as JSON.
pub(crate) async fn execute(context: &RequestContext, field: &[u8]) -> Result<Vec<u8>, WireError> {
    let request: TopicRequest = command::decode(context, field, REQUEST_MAX_BYTES)?;
    let reports = match &request.topic {
        None if request.dry_run => list(context).await?,
        None => return Err(invalid("name the topic to restore")),
        Some(topic) if request.dry_run => vec![run(context, topic, &request).await?],
        Some(topic) => vec![run_audited(context, topic, &request).await?],
    };
    command::encode(&reports)
}

fn invalid(message: impl Into<String>) -> WireError {
    WireError::new(E::InvalidRequest, message.into())
}

/// The command repeats a request that the store has throttled, or was down for.
fn failed(error: impl Into<backup::Error>) -> WireError {
    let error = error.into();
    let code = if error.is_temporary() { E::ThrottlingQuotaExceeded } else { E::KafkaStorageError };
    WireError::new(code, error.to_string())
}

/// The topics that the bucket has and the cluster does not.
async fn survey(context: &RequestContext) -> Result<(Survey, SharedBucket), WireError> {
    let remote = context.tiering().map(|it| &it.remote);
    let remote = remote.ok_or_else(|| invalid("this broker has no ottla.remote.url"))?;
    let claimed = remote.claimed().map_err(failed)?;
    backup::check_tails(&*claimed.bucket).await.map_err(failed)?;
    let image = context.image();
    let survey = Survey::take(&*claimed.bucket, |id| image.topic(id).is_none(), None).await;
    let mut survey = survey.map_err(failed)?;
    survey.find_lost(&*claimed.bucket).await.map_err(failed)?;
    Ok((survey, claimed.bucket))
}

fn key_ids(context: &RequestContext) -> &[u64] {
    context.tiering().map_or(&[], |tiering| &tiering.key_ids)
}

async fn list(context: &RequestContext) -> Result<Vec<TopicReport>, WireError> {
    let (survey, image) = (survey(context).await?.0, context.image());
    let report = |(id, stored): (TopicId, &StoredTopic)| {
        let mut report = stored.report(id);
        if image.is_beyond_restore(id, stored.incarnation) {
            report.records = Records::Skipped;
            report.notes.push("its objects are being purged".to_owned());
        } else if stored.info.is_none() {
            let name = image.topic_deletion(id).map(|deletion| deletion.name.to_string());
            (report.topic, report.records) = (name.unwrap_or_default(), Records::Skipped);
            report.notes = vec![format!(
                "all its manifests in '{TOPICS}/{id}' are damaged or missing; put one back to \
                 restore it"
            )];
        } else if stored.check_keys(id, &report.topic, key_ids(context)).is_err() {
            report.notes.push(NEEDS_KEY.to_owned());
        }
        report
    };
    let mut reports: Vec<_> = survey.topics(&image).into_iter().map(report).collect();
    reports.retain(|it| context.may(Operation::Describe, Resource::topic(&it.topic)));
    reports.sort_by(|a, b| a.topic.cmp(&b.topic));
    Ok(reports)
}

async fn run_audited(
    context: &RequestContext,
    topic: &str,
    request: &TopicRequest,
) -> Result<TopicReport, WireError> {
    let options = [
        request.id.as_ref().map(|id| format!("id={id:?}")),
        request.new_name.as_ref().map(|name| format!("new_name={name:?}")),
        request.replication_factor.map(|factor| format!("replication_factor={factor}")),
        Some(format!("accept_loss={}", request.accept_loss)),
    ];
    let detail = Vec::from_iter(options.into_iter().flatten()).join(", ");
    Change { action: "RestoreTopic", topic, detail }
        .run(context, run(context, topic, request))
        .await
}

async fn run(
    context: &RequestContext,
    topic: &str,
    request: &TopicRequest,
) -> Result<TopicReport, WireError> {
    context.authorize(Operation::Describe, Resource::topic(topic))?;
    let validate_only = request.dry_run;
    if request.accept_loss {
        let image = context.image();
        let unknown = || {
            let message = format!(
                "the cluster has no topic '{topic}'; --accept-loss takes the new name of a topic \
                 whose restore has started"
            );
            WireError::new(E::UnknownTopicOrPartition, message)
        };
        let id = image.topic_by_name(topic).ok_or_else(unknown)?.id;
        let count = image.restores().filter(|at| at.topic == id).count() as i32;
        if count == 0 {
            return Err(invalid(format!("no partition of topic '{topic}' is being restored")));
        }
        send(context, RestoreStep::AcceptLoss { topic: id, validate_only }).await?;
        let (topic, id) = (topic.to_owned(), id.to_string());
        return Ok(TopicReport { topic, id, partition_count: count, ..Default::default() });
    }
    let name = request.new_name.as_deref().unwrap_or(topic);
    if !validate_only && !context.may(Operation::Create, Resource::CLUSTER) {
        context.authorize(Operation::Create, Resource::topic(name))?;
    }
    let (survey, bucket) = survey(context).await?;
    let (id, stored) = find(survey.topics(&context.image()), topic, request.id.as_deref())?;
    stored.check_keys(id, topic, key_ids(context)).map_err(|_| invalid(NEEDS_KEY))?;
    let mut stored = stored.clone();
    stored.find_missing(&*bucket, id).await.map_err(failed)?;
    let mut report = TopicReport { topic: name.to_owned(), ..stored.report(id) };
    report.replication_factor = request.replication_factor.unwrap_or(report.replication_factor);
    let restored = RestoredTopic {
        name: name.to_owned(),
        id: id.into(),
        incarnation: stored.incarnation,
        partitions: report.partition_count,
        replication_factor: i32::try_from(report.replication_factor).unwrap_or(i32::MAX),
        configs: stored.configs(),
        leader_epoch: stored.leader_epoch,
    };
    if !validate_only {
        let generation = context.image().remote_generation();
        stored.commit_tails(&*bucket, id, generation).await.map_err(failed)?;
        stored.mark_lost(&*bucket, id).await.map_err(failed)?;
    }
    send(context, RestoreStep::Create { topic: restored, validate_only }).await?;
    Ok(report)
}

fn find<'a>(
    mut topics: Vec<(TopicId, &'a StoredTopic)>,
    name: &str,
    id: Option<&str>,
) -> Result<(TopicId, &'a StoredTopic), WireError> {
    let unnamed = topics.iter().filter(|(_, stored)| stored.info.is_none()).count();
    topics.retain(|(_, stored)| stored.info.as_ref().is_some_and(|info| info.name == name));
    let ids = Vec::from_iter(topics.iter().map(|(id, _)| id.to_string())).join(", ");
    topics.retain(|(found, _)| id.is_none_or(|id| found.to_string() == id));
    Err(invalid(match topics[..] {
        [(id, stored)] => return Ok((id, stored)),
        [] if ids.is_empty() && unnamed > 0 => format!(
            "no readable manifest names a former topic '{name}', but {unnamed} topic(s) have only \
             damaged or missing ones; `ottla topic restore --dry-run` lists the objects to put back"
        ),
        [] if ids.is_empty() => {
            format!("the object store has no such topic '{name}' that the cluster lacks")
        }
        [] => format!("no former topic '{name}' has that ID; choose one with --id: {ids}"),
        _ => format!(
            "the object store has several topics named '{name}'; choose one with --id: {ids}"
        ),
    }))
}

async fn send(context: &RequestContext, step: RestoreStep) -> Result<(), WireError> {
    let (controllers, deadline) = (&context.controllers, Instant::now() + CONTROLLER_TIMEOUT);
    let request = Request::Restore(step);
    let decided = controllers.request(request, Some(controllers.new_id()), deadline).await;
    let (Response::Restore(result), index) = decided.map_err(|it| unanswered(&it))? else {
        return Err(E::UnknownServerError.into());
    };
    result.map_err(|refusal| WireError::new(refusal.error, refusal.message))?;
    context.published.catch_up(&context.quorum, index).await;
    Ok(())
}
