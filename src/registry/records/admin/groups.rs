//! Consumer groups, their members and their lag.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use ottla_client::{
    GroupDescription, GroupListing, GroupMember, OffsetSpec, Partition, WireError,
    group_offsets::lag,
};
use serde_json::{Value, json};

use super::{Api, List, NOT_FOUND, Place};
use crate::{
    error::ApiError,
    records::call::{Call, JSON, Reply, reply},
};

/// The groups of a list that are described concurrently.
const CONCURRENT_GROUPS: usize = 16;

fn group_place(group: &str) -> Place {
    Place::default().child("consumer-groups", "consumer-group", group)
}

fn consumer_place(group: &str, member: &str) -> Place {
    group_place(group).child("consumers", "consumer", member)
}

fn lag_place(group: &str, of: &Partition) -> Place {
    group_place(group).child("lags", "lag", &of.topic).child(
        "partitions",
        "partition",
        of.partition,
    )
}

/// A group that only stores offsets has no protocol.
fn is_consumer_group(protocol_type: &str) -> bool {
    matches!(protocol_type, "consumer" | "")
}

fn state_name(state: &str) -> &'static str {
    match state {
        "PreparingRebalance" => "PREPARING_REBALANCE",
        "CompletingRebalance" => "COMPLETING_REBALANCE",
        "Assigning" => "ASSIGNING",
        "Reconciling" => "RECONCILING",
        "Stable" => "STABLE",
        "Empty" => "EMPTY",
        "Dead" => "DEAD",
        _ => "UNKNOWN",
    }
}

struct Lag<'a> {
    partition: Partition,
    committed: i64,
    end_offset: i64,
    records: i64,
    owner: Option<&'a GroupMember>,
}

impl Lag<'_> {
    /// The IDs of the consumer, the instance and the client. Only the second is nullable.
    fn owner_ids(&self) -> (&str, Option<&str>, &str) {
        self.owner.map_or(("", None, ""), |it| (&it.member, it.instance.as_deref(), &it.client_id))
    }
}

impl Api {
    /// The group in the path.
    async fn group(&self) -> Result<GroupDescription, ApiError> {
        let name = self.call.param("group").unwrap_or_default();
        let group = self.client.describe_group(name).await.map_err(|error| self.error(&error))?;
        if group.state == "Dead" || !is_consumer_group(&group.protocol_type) {
            return Err(ApiError::new(NOT_FOUND, format!("There is no consumer group {name}")));
        }
        Ok(group)
    }

    /// `None` if the group was deleted after it was listed.
    async fn listed_group(&self, listed: GroupListing) -> Result<Option<Value>, ApiError> {
        let group = match self.client.describe_group(&listed.group).await {
            Ok(group) => group,
            Err(error) => match error.wire() {
                Some(WireError::GroupIdNotFound) => return Ok(None),
                // Describe on the cluster lists every group, but describes none.
                Some(WireError::GroupAuthorizationFailed) => {
                    let GroupListing { group, protocol_type, state, coordinator, .. } = listed;
                    let (assignor, members) = Default::default();
                    GroupDescription { group, state, protocol_type, assignor, coordinator, members }
                }
                _ => return Err(self.error(&error)),
            },
        };
        Ok(Some(self.group_json(&group)))
    }

    fn group_json(&self, group: &GroupDescription) -> Value {
        let place = group_place(&group.group);
        let members = json!({
            "consumer_group_id": group.group,
            "is_simple": group.protocol_type.is_empty(),
            "partition_assignor": group.assignor,
            "state": state_name(&group.state),
            "coordinator": self.link(&Place::broker(group.coordinator), ""),
            "consumers": self.link(&place, "/consumers"),
            "lag_summary": self.link(&place, "/lag-summary"),
        });
        self.resource("KafkaConsumerGroup", &place, members)
    }

    /// The lag in each partition that has a committed offset and that the path selects.
    async fn lags<'a>(&self, group: &'a GroupDescription) -> Result<Vec<Lag<'a>>, ApiError> {
        let committed = self.client.committed(&group.group, None).await;
        let mut committed = committed.map_err(|error| self.error(&error))?;
        committed.retain(|partition, _| self.selects_partition(partition));
        let specs = |spec| Vec::from_iter(committed.keys().map(|it| (it.clone(), spec)));
        let (earliest, latest) = (specs(OffsetSpec::Earliest), specs(OffsetSpec::Latest));
        let starts = self.client.list_offsets(&earliest).await.map_err(|e| self.error(&e))?;
        let ends = self.client.list_offsets(&latest).await.map_err(|e| self.error(&e))?;
        let mut owners = BTreeMap::new();
        for member in &group.members {
            owners.extend(member.assignment.iter().flatten().map(|partition| (partition, member)));
        }
        let lags = committed.into_iter().map(|(partition, committed)| {
            let [start, end] = [&starts, &ends].map(|of| of.get(&partition).copied().flatten());
            let (committed, end_offset) = (committed.offset, end.unwrap_or(0));
            let (records, owner) = (lag(committed, start, end_offset), owners.get(&partition));
            Lag { committed, end_offset, records, owner: owner.copied(), partition }
        });
        Ok(lags.collect())
    }
}

pub(in crate::records) async fn list(call: Call) -> Reply {
    let api = Api::new(call)?;
    let mut groups = api.client.list_groups().await.map_err(|error| api.error(&error))?;
    groups.retain(|group| is_consumer_group(&group.protocol_type));
    let described = stream::iter(groups).map(|group| api.listed_group(group));
    let (mut described, mut list) = (described.buffered(CONCURRENT_GROUPS), List::default());
    while let Some(group) = described.next().await {
        list.extend(group?)?;
    }
    api.reply_list("KafkaConsumerGroup", list)
}

pub(in crate::records) async fn get(call: Call) -> Reply {
    let api = Api::new(call)?;
    reply(JSON, api.group_json(&api.group().await?).to_string())
}

pub(in crate::records) async fn consumers(call: Call) -> Reply {
    let api = Api::new(call)?;
    let GroupDescription { group, members, .. } = api.group().await?;
    let item = |member: &GroupMember| {
        let place = consumer_place(&group, &member.member);
        let members = json!({
            "consumer_group_id": group,
            "consumer_id": member.member,
            "instance_id": member.instance,
            "client_id": member.client_id,
            "assignments": api.link(&place, "/assignments"),
        });
        api.resource("KafkaConsumer", &place, members)
    };
    let selected = members.iter().filter(|member| api.selects("consumer", &member.member));
    api.reply("KafkaConsumer", "consumer", selected.map(item))
}

pub(in crate::records) async fn assignments(call: Call) -> Reply {
    let api = Api::new(call)?;
    let GroupDescription { group, members, .. } = api.group().await?;
    let member = members.iter().find(|member| api.selects("consumer", &member.member));
    let member = member
        .ok_or_else(|| ApiError::new(NOT_FOUND, format!("Group {group} has no such consumer")))?;
    let item = |of: &Partition| {
        let place = consumer_place(&group, &member.member)
            .child("assignments", "assignment", &of.topic)
            .child("partitions", "partition", of.partition);
        let members = json!({
            "consumer_group_id": group,
            "consumer_id": member.member,
            "topic_name": &*of.topic,
            "partition_id": of.partition,
            "partition": api.link(&Place::partition(&of.topic, of.partition), ""),
            "lag": api.link(&lag_place(&group, of), ""),
        });
        api.resource("KafkaConsumerAssignment", &place, members)
    };
    let selected = member.assignment.iter().flatten().filter(|it| api.selects_partition(it));
    api.reply("KafkaConsumerAssignment", "partition", selected.map(item))
}

pub(in crate::records) async fn lags(call: Call) -> Reply {
    let api = Api::new(call)?;
    let group = api.group().await?;
    let lags = api.lags(&group).await?;
    let item = |lag: &Lag<'_>| {
        let (consumer, instance, client) = lag.owner_ids();
        let members = json!({
            "consumer_group_id": group.group,
            "topic_name": &*lag.partition.topic,
            "partition_id": lag.partition.partition,
            "current_offset": lag.committed,
            "log_end_offset": lag.end_offset,
            "lag": lag.records,
            "consumer_id": consumer,
            "instance_id": instance,
            "client_id": client,
        });
        api.resource("KafkaConsumerLag", &lag_place(&group.group, &lag.partition), members)
    };
    api.reply("KafkaConsumerLag", "partition", lags.iter().map(item))
}

pub(in crate::records) async fn lag_summary(call: Call) -> Reply {
    let api = Api::new(call)?;
    let group = api.group().await?;
    let (lags, name) = (api.lags(&group).await?, &group.group);
    let largest = lags.iter().max_by_key(|lag| lag.records).ok_or_else(|| {
        ApiError::new(NOT_FOUND, format!("Group {name} has no committed offset, and so no lag"))
    })?;
    let ((consumer, instance, client), of) = (largest.owner_ids(), &largest.partition);
    let members = json!({
        "consumer_group_id": name,
        "max_lag_consumer_id": consumer,
        "max_lag_instance_id": instance,
        "max_lag_client_id": client,
        "max_lag_topic_name": &*of.topic,
        "max_lag_partition_id": of.partition,
        "max_lag": largest.records,
        "total_lag": lags.iter().fold(0_i64, |sum, lag| sum.saturating_add(lag.records)),
        "max_lag_consumer": largest.owner.map(|_| api.link(&consumer_place(name, consumer), "")),
        "max_lag_partition": api.link(&Place::partition(&of.topic, of.partition), ""),
    });
    let place = group_place(name).only("lag-summary");
    reply(JSON, api.resource("KafkaConsumerGroupLagSummary", &place, members).to_string())
}
