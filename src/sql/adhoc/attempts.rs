//! Runs a query again with wider columns if a topic differs from its sample.
//!
//! The first attempt trusts the samples, so a topic that matches its sample is read once. An attempt
//! holds back its first rows, because the columns can change only until a row is sent. Another attempt
//! follows only if a survey has widened a topic, and every attempt reads up to the same offsets.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt as _, stream};
use tokio::runtime::Handle;

use super::{
    Choices, Response, SAMPLE_ALL, Task, Warnings, execute, plan, sampled::Sampled, skipped,
    tables::Inputs, threads::with_io, topic::Topic,
};
use crate::{
    format::Part,
    model::{Error, ErrorKind, Result, row_size},
};

/// The rows that an attempt holds back.
const HELD_BYTES: usize = 4 << 20;
/// The first survey of a topic, if the query may need only a part of it.
const SURVEY_BYTES: usize = 128 << 20;
/// Each further survey is this many times larger, which keeps the attempts few.
const SURVEY_GROWTH: usize = 8;

/// `server` is the runtime with sockets. DataFusion's tasks run on the current one.
pub(super) async fn run(
    mut request: Task,
    choices: Choices,
    warnings: Warnings,
    server: Handle,
) -> Result<Response> {
    request.on_rejected = skipped::once_each(request.on_rejected);
    let mut inputs = Inputs::new(choices);
    let (mut survey_bytes, mut has_searched) = (SURVEY_BYTES, choices.samples_all);
    let mut has_checked_scopes = choices.samples_all;
    // The latest misfit explains an error that the wider columns cause.
    let mut misfit = None;
    loop {
        let planning = plan(&request, &mut inputs, choices.matches_ksqldb, &warnings);
        let (error, started) = match with_io(&server, Box::pin(planning)).await {
            Ok(planned) => {
                if !std::mem::replace(&mut has_checked_scopes, true) {
                    let finding = find_inner_fields(&request, &mut inputs, &planned.outer_names);
                    if with_io(&server, Box::pin(finding)).await? {
                        continue;
                    }
                }
                let response = execute(planned)?;
                if inputs.sampled.is_empty() {
                    return Ok(response);
                }
                match hold_back(response).await {
                    (response, None) => return Ok(response),
                    (response, Some(error)) => (error, Some(response)),
                }
            }
            Err(error) => (error, None),
        };
        let (sampled, mut hint) = (std::mem::take(&mut inputs.sampled), None);
        let limit = if inputs.has_limit { survey_bytes } else { usize::MAX };
        let widening = widen(&request, &mut inputs, &sampled, limit);
        if let Some(description) = with_io(&server, Box::pin(widening)).await? {
            (misfit, survey_bytes) =
                (Some(description), survey_bytes.saturating_mul(SURVEY_GROWTH));
            continue;
        }
        // The error may be due to a field that the sample lacks, or to a type that is too narrow.
        if error.kind == ErrorKind::Statement && !std::mem::replace(&mut has_searched, true) {
            let is_wider;
            (is_wider, hint) =
                with_io(&server, Box::pin(search(&request, &mut inputs, &sampled))).await?;
            if is_wider {
                continue;
            }
        }
        let Some(Response { columns, rows }) = started else {
            return Err(with_hint(error, misfit.or(hint)));
        };
        let last = stream::iter([Err(with_hint(error, misfit))]);
        return Ok(Response { columns, rows: rows.chain(last).boxed() });
    }
}

/// Waits for the first rows. If the query fails meanwhile, the response has those before the error.
async fn hold_back(Response { columns, mut rows }: Response) -> (Response, Option<Error>) {
    let (mut held, mut bytes) = (Vec::new(), 0);
    while bytes < HELD_BYTES {
        match rows.next().await {
            Some(Ok(batch)) => {
                bytes += batch.iter().map(|row| row_size(row)).sum::<usize>();
                held.push(Ok(batch));
            }
            last => {
                let rows = stream::iter(held).boxed();
                return (Response { columns, rows }, last.and_then(Result::err));
            }
        }
    }
    (Response { columns, rows: stream::iter(held).chain(rows).boxed() }, None)
}

pub(super) fn with_hint(mut error: Error, hint: Option<String>) -> Error {
    if let Some(hint) = hint.filter(|_| error.kind == ErrorKind::Statement) {
        error.message = format!("{} ({hint})", error.message);
    }
    error
}

/// Surveys all of each topic that lacks one of `outer_names`, and returns whether one has it after all.
/// A scan would not always notice, because with the outer column the query may skip the inner topic.
async fn find_inner_fields(
    request: &Task,
    inputs: &mut Inputs,
    outer_names: &BTreeSet<String>,
) -> Result<bool> {
    let count = |topic: &Topic| {
        let fields =
            BTreeSet::from_iter(topic.json.columns().iter().map(|it| it.name.to_uppercase()));
        fields.intersection(outer_names).count()
    };
    let mut has_found = false;
    for sampled in &inputs.sampled {
        let known = count(&sampled.topic);
        if known == outer_names.len() || sampled.topic.has_schema(Part::Value) {
            continue;
        }
        let (mut topic, extents) = (sampled.topic.clone(), inputs.extents[&sampled.name].clone());
        topic.survey(&request.client, extents, usize::MAX, &sampled.names).await?;
        if count(&topic) > known {
            inputs.topics.insert(sampled.name.clone(), topic);
            has_found = true;
        }
    }
    Ok(has_found)
}

/// Surveys the start of every topic. Returns whether a used column changed, and a hint if records remain.
async fn search(
    request: &Task,
    inputs: &mut Inputs,
    topics: &[Arc<Sampled>],
) -> Result<(bool, Option<String>)> {
    let (mut is_wider, mut hint) = (false, None);
    for sampled in topics {
        let (mut topic, name) = (sampled.topic.clone(), &sampled.name);
        if topic.has_schema(Part::Value) {
            continue;
        }
        let extents = inputs.extents[name].clone();
        if !topic.survey(&request.client, extents, SURVEY_BYTES, &sampled.names).await? {
            hint = Some(format!(
                "the columns of topic '{name}' come from its first {} MiB; to use all its records, \
                 run the query with {SAMPLE_ALL}=true",
                SURVEY_BYTES >> 20
            ));
        }
        is_wider |= sampled.is_affected_by(&topic);
        inputs.topics.insert(name.clone(), topic);
    }
    Ok((is_wider, hint))
}

/// Surveys what the scans were to read of each topic with a misfit, up to `limit` bytes and starting
/// at that record. Describes a misfit if it made its topic wider.
async fn widen(
    request: &Task,
    inputs: &mut Inputs,
    topics: &[Arc<Sampled>],
    limit: usize,
) -> Result<Option<String>> {
    let mut cause = None;
    for sampled in topics {
        let Some(misfit) = sampled.misfit.get() else { continue };
        let mut extents = Vec::from_iter(sampled.scanned.lock().clone());
        if let Some(index) = extents.iter().position(|it| it.0.partition == misfit.partition) {
            let (partition, range) = extents[index].clone();
            extents[index].1.end = misfit.offset;
            extents.insert(0, (partition, misfit.offset..range.end));
        }
        let mut topic = sampled.topic.clone();
        topic.survey(&request.client, extents, limit, &sampled.names).await?;
        if topic != sampled.topic {
            cause = Some(misfit.description.clone());
            inputs.topics.insert(sampled.name.clone(), topic);
        }
    }
    Ok(cause)
}
