//! Deletes the oldest records of a topic.
//!
//! The preview resolves its target to offsets, and the deletion takes only offsets and the topic's
//! ID. It therefore cannot delete records that were produced after the preview.

use std::{collections::BTreeMap, sync::Arc};

use axum::Json;
use ottla_client::{Partition, TopicView};
use serde::{Deserialize, Serialize};

use super::metadata;
use crate::{
    ApiError,
    api::outcome,
    call::{Call, Input, Segment, confirm},
    tools::{MoveOutcome, PlannedDeletion},
};

/// In DeleteRecords, this offset means the high watermark.
const END_OFFSET: i64 = -1;

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Before {
    Offset,
    Time,
    End,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    before: Before,
    offset: Option<i64>,
    timestamp_ms: Option<i64>,
    partition: Option<i32>,
}

#[derive(Debug, Serialize)]
pub(super) struct Preview {
    topic_id: String,
    partitions: Vec<PlannedDeletion>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deletion {
    confirm: Option<String>,
    topic_id: String,
    offsets: Vec<NewStart>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewStart {
    partition: i32,
    offset: i64,
}

fn existing(topic: &TopicView, number: i32) -> Result<Partition, ApiError> {
    if topic.partition(number).is_some() {
        return Ok(Partition::new(Arc::clone(&topic.name), number));
    }
    let last = topic.partitions.len().saturating_sub(1);
    let message = format!("topic {} has no partition {number}: use 0 to {last}", topic.name);
    Err(ApiError::not_found(message))
}

pub(super) async fn preview(
    call: Call,
    Segment(name): Segment<String>,
    Input(selection): Input<Selection>,
) -> Result<Json<Preview>, ApiError> {
    let (client, maintenance) = (call.new_client()?, &call.shared.tools.maintenance);
    let topic = metadata::one(&client, &name, &mut Vec::new()).await?;
    let numbers = match selection.partition {
        Some(number) => vec![number],
        None => topic.partitions.iter().map(|view| view.partition).collect(),
    };
    let partitions = numbers.into_iter().map(|number| existing(&topic, number));
    let partitions = partitions.collect::<Result<Vec<_>, _>>()?;
    let all_at = |offset: i64| partitions.iter().map(|it| (it.clone(), offset)).collect();
    let offsets: BTreeMap<_, _> = match (selection.before, selection.offset, selection.timestamp_ms)
    {
        (Before::End, None, None) => all_at(END_OFFSET),
        (Before::Offset, Some(offset @ 0..), None) => all_at(offset),
        (Before::Time, None, Some(time_ms @ 0..)) => {
            maintenance.offsets_at(&client, &partitions, time_ms).await?
        }
        _ => {
            return Err(ApiError::bad_request(
                "set `offset` exactly when `before` is offset, and `timestamp_ms` exactly when it \
                 is time; neither can be negative",
            ));
        }
    };
    let partitions = maintenance.plan_deletion(&client, &offsets).await?;
    Ok(Json(Preview { topic_id: topic.id.to_string(), partitions }))
}

pub(super) async fn delete(
    call: Call,
    Segment(name): Segment<String>,
    Input(deletion): Input<Deletion>,
) -> Result<Json<MoveOutcome>, ApiError> {
    confirm(&name, deletion.confirm.as_deref())?;
    let (client, maintenance) = (call.new_client()?, &call.shared.tools.maintenance);
    let topic = metadata::one(&client, &name, &mut Vec::new()).await?;
    if topic.id.to_string() != deletion.topic_id {
        return Err(ApiError::conflict(format!(
            "nothing was deleted, because topic {name} was recreated since the preview: preview \
             the deletion again"
        )));
    }
    let mut offsets = BTreeMap::new();
    for NewStart { partition, offset } in deletion.offsets {
        if offset < 0 || offsets.insert(existing(&topic, partition)?, offset).is_some() {
            return Err(ApiError::bad_request(format!(
                "list partition {partition} once, with an offset of 0 or more"
            )));
        }
    }
    if offsets.is_empty() {
        return Err(ApiError::bad_request("`offsets` is empty: copy them from a preview"));
    }
    // One invalid offset must not leave the deletion half done.
    maintenance.plan_deletion(&client, &offsets).await?;
    let results = client.delete_records(&offsets).await.into_iter();
    outcome(&results.map(|(at, result)| (at.to_string(), result.map(drop))).collect()).map(Json)
}
