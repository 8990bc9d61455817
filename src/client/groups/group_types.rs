//! Tells the four types of groups apart, and describes a group of any type. Not a stable API.

use std::collections::BTreeMap;

use super::{
    group_offsets::{classic_members_at, consumer_members_at},
    share_groups::{self, ShareGroup},
    streams_groups::{self, StreamsGroup},
};
use crate::{
    Client, ClientError, ConsumerGroupDescription, GroupDescription, GroupListing, GroupMember,
    WireError, bulk::Each,
};

/// The protocol that a group's members use with their coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupType {
    Classic,
    /// KIP-848.
    Consumer,
    /// KIP-932.
    Share,
    /// KIP-1071.
    Streams,
}

impl GroupType {
    /// The type of a listed group, or `None` if this client does not know it.
    #[must_use]
    pub fn of(listing: &GroupListing) -> Option<Self> {
        // A broker that reports no types has only classic groups.
        let name = if listing.kind.is_empty() { Self::Classic.name() } else { &listing.kind };
        let all = [Self::Classic, Self::Consumer, Self::Share, Self::Streams];
        all.into_iter().find(|it| it.name().eq_ignore_ascii_case(name))
    }

    /// Kafka's name, in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}

/// What only one type of group has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupDetails {
    Classic,
    Consumer(ConsumerGroupDescription),
    Share(ShareGroup),
    Streams(StreamsGroup),
}

impl GroupDetails {
    #[must_use]
    pub const fn group_type(&self) -> GroupType {
        match self {
            Self::Classic => GroupType::Classic,
            Self::Consumer(_) => GroupType::Consumer,
            Self::Share(_) => GroupType::Share,
            Self::Streams(_) => GroupType::Streams,
        }
    }
}

/// Describes a group of any type.
///
/// # Errors
/// As [`Client::describe_group`], which also decides how a missing group is reported.
pub async fn describe(
    client: &Client,
    group: &str,
) -> Result<(GroupDescription, GroupDetails), ClientError> {
    let classic = match client.describe_group_with_details(group).await {
        Ok((summary, Some(details))) => return Ok((summary, GroupDetails::Consumer(details))),
        Ok((summary, None)) if summary.state != "Dead" => {
            return Ok((summary, GroupDetails::Classic));
        }
        Err(error) if !is_absent(&error) => return Err(error),
        missing => missing,
    };
    match share_groups::describe(client, group).await {
        Ok(found) => return Ok((found.summary(), GroupDetails::Share(found))),
        Err(error) if is_absent(&error) => {}
        Err(error) => return Err(error),
    }
    match streams_groups::describe(client, group).await {
        Ok(found) => Ok((found.summary(), GroupDetails::Streams(found))),
        Err(error) if is_absent(&error) => Ok((classic?.0, GroupDetails::Classic)),
        Err(error) => Err(error),
    }
}

/// Whether `error` means that the cluster has no such group of the requested type.
#[must_use]
pub fn is_absent(error: &ClientError) -> bool {
    matches!(error, ClientError::FeatureDisabled { .. })
        || error.wire() == Some(WireError::GroupIdNotFound)
}

/// The members of `groups`, which all have `group_type`, from one request without retries. Omits a
/// group that has an error.
///
/// # Errors
/// If `coordinator` is unreachable.
pub async fn members_at(
    client: &Client,
    coordinator: i32,
    group_type: GroupType,
    groups: &[String],
) -> Result<BTreeMap<String, Vec<GroupMember>>, ClientError> {
    match group_type {
        GroupType::Classic => classic_members_at(client, coordinator, groups).await,
        GroupType::Consumer => consumer_members_at(client, coordinator, groups).await,
        GroupType::Share => {
            let described = share_groups::describe_at(client, coordinator, groups).await;
            members(described, ShareGroup::summary)
        }
        GroupType::Streams => {
            let described = streams_groups::describe_at(client, coordinator, groups).await;
            members(described, StreamsGroup::summary)
        }
    }
}

fn members<T>(
    described: Each<T>,
    summary: impl Fn(&T) -> GroupDescription,
) -> Result<BTreeMap<String, Vec<GroupMember>>, ClientError> {
    let mut members = BTreeMap::new();
    for (group, result) in described {
        match result {
            Ok(found) => drop(members.insert(group, summary(&found).members)),
            Err(error) if error.is_unreachable() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_is_read_in_any_case_and_an_unknown_one_is_not_guessed() {
        let of = |kind: &str| {
            GroupType::of(&GroupListing {
                group: "g".to_owned(),
                protocol_type: String::new(),
                state: String::new(),
                kind: kind.to_owned(),
                coordinator: 0,
            })
        };
        assert_eq!(of(""), Some(GroupType::Classic));
        assert_eq!(of("Share"), Some(GroupType::Share));
        assert_eq!(of("streams"), Some(GroupType::Streams));
        assert_eq!(of("connect"), None);
    }
}
