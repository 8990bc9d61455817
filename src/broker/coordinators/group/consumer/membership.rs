//! The checks of a member's identity that consumer groups and Streams groups share.

use imbl::OrdMap;
use kafka_protocol::error::ResponseError;

use super::request::Rejection;
use crate::group::Str;

/// The id of the member that a request names. An instance id must belong to that member.
pub(in crate::coordinators::group) fn find<'a, M>(
    members: &'a OrdMap<Str, M>,
    instances: &OrdMap<Str, Str>,
    group: &str,
    member: &str,
    instance: Option<&str>,
) -> Result<&'a Str, Rejection> {
    let unknown = |message| Rejection::new(ResponseError::UnknownMemberId, message);
    if let Some(instance) = instance {
        let owner = instances.get(instance);
        let owner = owner.ok_or_else(|| unknown(format!("Instance id {instance} is unknown.")))?;
        if **owner != *member {
            let message = format!(
                "Static member {member} with instance id {instance} was fenced by member {owner}."
            );
            return Err(Rejection::new(ResponseError::FencedInstanceId, message));
        }
    }
    let found = members.get_key_value(member).map(|(id, _)| id);
    found.ok_or_else(|| unknown(format!("Member {member} is not a member of group {group}.")))
}

pub(in crate::coordinators::group) fn unreleased_instance(
    member: &str,
    instance: &str,
    owner: &str,
) -> Rejection {
    let message = format!(
        "Static member {member} with instance id {instance} cannot join the group because the \
         instance id is owned by {owner} member."
    );
    Rejection::new(ResponseError::UnreleasedInstanceId, message)
}

pub(in crate::coordinators::group) fn fenced_epoch(
    group_type: &str,
    received: i32,
    known: i32,
) -> Rejection {
    let relation = if received > known { "greater" } else { "smaller" };
    let message = format!(
        "The {group_type} group member has a {relation} member epoch ({received}) than the one \
         known by the group coordinator ({known}). The member must abandon all its partitions and \
         rejoin."
    );
    Rejection::new(ResponseError::FencedMemberEpoch, message)
}
