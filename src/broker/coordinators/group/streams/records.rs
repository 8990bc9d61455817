//! Converts between [`Change`] and Kafka's records of Streams groups in `__consumer_offsets`.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use ottla_core::protocol::{
    generated::records::{
        streams_group_current_member_assignment_value as current_value,
        streams_group_member_metadata_value as member_value,
        streams_group_metadata_value::LastAssignmentConfig,
        streams_group_target_assignment_member_value as target_value, *,
    },
    tags,
};
use ottla_limits::budget::Owner;

use super::{
    Progress, TargetEpoch,
    state::{
        Change, Current, GroupEpoch, Held, Inputs, Member, Role, StoredTopology, Tasks, task_ids,
    },
    topology::Topology,
};
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        Str, own, own_opt,
        records::{OWNER_TAG, Reader, put_string},
        wire, wire_opt,
    },
};

const GROUP_EPOCH: i16 = StreamsGroupMetadataKey::TYPE;
const MEMBER: i16 = StreamsGroupMemberMetadataKey::TYPE;
const TARGET_EPOCH: i16 = StreamsGroupTargetAssignmentMetadataKey::TYPE;
const TARGET: i16 = StreamsGroupTargetAssignmentMemberKey::TYPE;
const CURRENT: i16 = StreamsGroupCurrentMemberAssignmentKey::TYPE;
const TOPOLOGY: i16 = StreamsGroupTopologyKey::TYPE;

/// Differs from Kafka, which leaves descriptions to a plug-in, and skips this tag.
const DESCRIPTION_TAG: i32 = tags::TOPOLOGY_DESCRIPTION;

type Decoded<T> = Result<T, ReplayError>;

impl Change {
    pub(super) fn encode(&self, group: &str) -> Record {
        let (kind, member, value) = match self {
            Self::GroupEpoch(it) => (GROUP_EPOCH, None, it.as_ref().map(|it| epoch(it).to_bytes())),
            Self::TargetEpoch(it) => (TARGET_EPOCH, None, it.map(|it| target_epoch(it).to_bytes())),
            Self::Detail(it) => (TOPOLOGY, None, it.as_ref().map(|it| topology(it).to_bytes())),
            Self::Member(id, it) => (MEMBER, Some(id), it.as_ref().map(|it| member(it).to_bytes())),
            Self::Target(id, it) => (TARGET, Some(id), it.as_ref().map(|it| target(it).to_bytes())),
            Self::Current(id, it) => {
                (CURRENT, Some(id), it.as_ref().map(|it| current(it).to_bytes()))
            }
        };
        let mut key = BytesMut::new();
        key.put_i16(kind);
        put_string(&mut key, group);
        member.into_iter().for_each(|member| put_string(&mut key, member));
        let value = value.map(|value| value.expect("requests have limits on all sizes"));
        Record { key: key.freeze(), value }
    }

    /// The group and the change in a record. `None` for other types of records.
    pub(super) fn decode(record: &Record) -> Decoded<Option<(Str, Self)>> {
        let mut key = Reader { bytes: record.key.clone(), flexible: false };
        let kind = key.i16()?;
        if ![GROUP_EPOCH, MEMBER, TARGET_EPOCH, TARGET, CURRENT, TOPOLOGY].contains(&kind) {
            return Ok(None);
        }
        let (group, value) = (key.string()?, record.value.as_deref());
        let change = match kind {
            GROUP_EPOCH => Self::GroupEpoch(value.map(read_epoch).transpose()?),
            TARGET_EPOCH => Self::TargetEpoch(value.map(read_target_epoch).transpose()?),
            TOPOLOGY => Self::Detail(value.map(read_topology).transpose()?),
            MEMBER => Self::Member(key.string()?, value.map(read_member).transpose()?),
            TARGET => Self::Target(key.string()?, value.map(read_target).transpose()?),
            _ => Self::Current(key.string()?, value.map(read_current).transpose()?),
        };
        Ok(Some((group, change)))
    }
}

fn malformed<E>(_: E) -> ReplayError {
    ReplayError::Malformed
}

fn epoch(group: &GroupEpoch) -> StreamsGroupMetadataValue {
    let configs = group.inputs.configs.iter().map(|(key, value)| {
        LastAssignmentConfig::default().with_key(wire(key)).with_value(wire(value))
    });
    let mut value = StreamsGroupMetadataValue::default()
        .with_epoch(group.epoch)
        .with_metadata_hash(group.inputs.metadata_hash)
        .with_validated_topology_epoch(group.inputs.validated_topology_epoch)
        .with_last_assignment_configs(Some(configs.collect()));
    if let Some(owner) = group.owner.stored() {
        value.unknown_tagged_fields.insert(OWNER_TAG.cast_signed(), Bytes::copy_from_slice(&owner));
    }
    value
}

fn read_epoch(bytes: &[u8]) -> Decoded<GroupEpoch> {
    let value = StreamsGroupMetadataValue::from_bytes(bytes).map_err(malformed)?;
    let configs = value.last_assignment_configs.iter().flatten();
    let inputs = Inputs {
        metadata_hash: value.metadata_hash,
        validated_topology_epoch: value.validated_topology_epoch,
        configs: configs.map(|config| (own(&config.key), own(&config.value))).collect(),
    };
    let owner = match value.unknown_tagged_fields.get(&OWNER_TAG.cast_signed()) {
        Some(owner) => Owner(u64::from_be_bytes(owner[..].try_into().map_err(malformed)?)),
        None => Owner::UNKNOWN,
    };
    Ok(GroupEpoch { epoch: value.epoch, inputs, owner })
}

fn target_epoch(target: TargetEpoch) -> StreamsGroupTargetAssignmentMetadataValue {
    StreamsGroupTargetAssignmentMetadataValue::default()
        .with_assignment_epoch(target.epoch)
        .with_assignment_timestamp(target.timestamp_ms)
}

fn read_target_epoch(bytes: &[u8]) -> Decoded<TargetEpoch> {
    let value = StreamsGroupTargetAssignmentMetadataValue::from_bytes(bytes).map_err(malformed)?;
    Ok(TargetEpoch { epoch: value.assignment_epoch, timestamp_ms: value.assignment_timestamp })
}

fn topology(stored: &StoredTopology) -> StreamsGroupTopologyValue {
    let mut value = stored.topology.value.clone();
    value.unknown_tagged_fields.extend(stored.description.clone().map(|it| (DESCRIPTION_TAG, it)));
    value
}

fn read_topology(bytes: &[u8]) -> Decoded<StoredTopology> {
    let mut value = StreamsGroupTopologyValue::from_bytes(bytes).map_err(malformed)?;
    let description = std::mem::take(&mut value.unknown_tagged_fields).remove(&DESCRIPTION_TAG);
    Ok(StoredTopology { topology: Arc::new(Topology::new(value)), description })
}

fn member(member: &Member) -> StreamsGroupMemberMetadataValue {
    let endpoint = member.endpoint.as_ref().map(|(host, port)| {
        member_value::Endpoint::default().with_host(wire(host)).with_port(*port)
    });
    let tags = member.tags.iter().map(|(key, value)| {
        member_value::KeyValue::default().with_key(wire(key)).with_value(wire(value))
    });
    StreamsGroupMemberMetadataValue::default()
        .with_instance_id(wire_opt(member.instance.as_ref()))
        .with_rack_id(wire_opt(member.rack.as_ref()))
        .with_client_id(wire(&member.client_id))
        .with_client_host(wire(&member.client_host))
        .with_rebalance_timeout_ms(member.rebalance_timeout_ms)
        .with_topology_epoch(member.topology_epoch)
        .with_process_id(wire(&member.process))
        .with_user_endpoint(endpoint)
        .with_client_tags(tags.collect())
}

fn read_member(bytes: &[u8]) -> Decoded<Member> {
    let value = StreamsGroupMemberMetadataValue::from_bytes(bytes).map_err(malformed)?;
    let tags = value.client_tags.iter().map(|tag| (own(&tag.key), own(&tag.value)));
    Ok(Member {
        instance: own_opt(value.instance_id.as_ref()),
        rack: own_opt(value.rack_id.as_ref()),
        client_id: own(&value.client_id),
        client_host: own(&value.client_host),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        topology_epoch: value.topology_epoch,
        process: own(&value.process_id),
        endpoint: value.user_endpoint.as_ref().map(|it| (own(&it.host), it.port)),
        tags: Arc::new(tags.collect()),
    })
}

fn target(tasks: &Tasks) -> StreamsGroupTargetAssignmentMemberValue {
    StreamsGroupTargetAssignmentMemberValue::default()
        .with_active_tasks(task_ids!(target_value::TaskIds, tasks, Role::Active))
        .with_standby_tasks(task_ids!(target_value::TaskIds, tasks, Role::Standby))
}

fn read_target(bytes: &[u8]) -> Decoded<Tasks> {
    let value = StreamsGroupTargetAssignmentMemberValue::from_bytes(bytes).map_err(malformed)?;
    let mut tasks = Tasks::new();
    for (role, list) in [(Role::Active, value.active_tasks), (Role::Standby, value.standby_tasks)] {
        for ids in list {
            let id = own(&ids.subtopology_id);
            tasks.extend(ids.partitions.iter().map(|partition| (role, (id.clone(), *partition))));
        }
    }
    Ok(tasks)
}

fn current(current: &Current) -> StreamsGroupCurrentMemberAssignmentValue {
    let list = |held: &Held, role| {
        let mut list = task_ids!(current_value::TaskIds, held.keys(), role);
        // Active tasks come first in the map, in the order of the list.
        let mut epochs = held.values().copied();
        for ids in list.iter_mut().filter(|_| role == Role::Active) {
            ids.assignment_epochs = Some(epochs.by_ref().take(ids.partitions.len()).collect());
        }
        list
    };
    StreamsGroupCurrentMemberAssignmentValue::default()
        .with_member_epoch(current.epoch)
        .with_previous_member_epoch(current.previous_epoch)
        // The codes of Streams groups start at 1.
        .with_state(current.progress as i8 + 1)
        .with_active_tasks(list(&current.assigned, Role::Active))
        .with_standby_tasks(list(&current.assigned, Role::Standby))
        .with_active_tasks_pending_revocation(list(&current.revoking, Role::Active))
        .with_standby_tasks_pending_revocation(list(&current.revoking, Role::Standby))
}

fn read_current(bytes: &[u8]) -> Decoded<Current> {
    let value = StreamsGroupCurrentMemberAssignmentValue::from_bytes(bytes).map_err(malformed)?;
    let held = |active: &[current_value::TaskIds], standby: &[current_value::TaskIds]| {
        let mut held = Held::new();
        // The assignment epochs are optional.
        let lists = [(Role::Active, active, value.member_epoch), (Role::Standby, standby, 0)];
        for (role, list, default) in lists {
            for ids in list {
                let id = own(&ids.subtopology_id);
                let mut epochs = ids.assignment_epochs.iter().flatten().copied();
                for partition in &ids.partitions {
                    held.insert((role, (id.clone(), *partition)), epochs.next().unwrap_or(default));
                }
            }
        }
        held
    };
    let progress = match value.state {
        1 => Progress::Stable,
        2 => Progress::Unrevoked,
        3 => Progress::Unreleased,
        _ => return Err(ReplayError::Malformed),
    };
    Ok(Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        progress,
        assigned: held(&value.active_tasks, &value.standby_tasks),
        revoking: held(
            &value.active_tasks_pending_revocation,
            &value.standby_tasks_pending_revocation,
        ),
    })
}
