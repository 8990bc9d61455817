//! How far a group has consumed each of its partitions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{
    Client, ClientError, GroupMember, OffsetSpec, Partition, WireError,
    group_offsets::{self, Offsets},
    share_groups,
};
use serde::Serialize;

use crate::common::{
    failure::Failure,
    output::{Out, or_dash},
    partitions,
};

/// What the output lacks. The command prints the rest, and then fails.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    leaderless: BTreeSet<Partition>,
    /// Why start offsets of share groups could not be read.
    unreadable: Vec<ClientError>,
}

impl Gaps {
    pub(crate) fn check(self) -> Result<(), Failure> {
        require_leaders(&Vec::from_iter(self.leaderless), "the end offset and lag of")?;
        let missing = format!("it lacks {} start offset(s)", self.unreadable.len());
        match self.unreadable.into_iter().next() {
            None => Ok(()),
            cause => Err(Failure::Incomplete { missing, cause }),
        }
    }
}

/// Fails if a partition is leaderless. `missing` names what the output lacks for such partitions.
pub(super) fn require_leaders(leaderless: &[Partition], missing: &str) -> Result<(), Failure> {
    let Some(Partition { topic, partition }) = leaderless.first() else { return Ok(()) };
    let others = match leaderless.len() - 1 {
        0 => String::new(),
        count => format!(" and {count} other leaderless partition(s)"),
    };
    Err(Failure::Incomplete {
        missing: format!("it lacks {missing} {}{others}", leaderless[0]),
        cause: Some(ClientError::NoLeader { topic: topic.clone(), partition: *partition }),
    })
}

/// One row for each partition in which the group has an offset or an assignment.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Progress {
    Committed(Vec<CommittedRow>),
    Share(Vec<ShareRow>),
}

#[derive(Serialize)]
pub(crate) struct CommittedRow {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) committed: Option<i64>,
    log_start_offset: Option<i64>,
    pub(crate) end_offset: Option<i64>,
    lag: Option<i64>,
    pub(crate) member: Option<String>,
    pub(crate) client_id: Option<String>,
    pub(crate) host: Option<String>,
}

#[derive(Serialize)]
pub(crate) struct ShareRow {
    topic: String,
    partition: i32,
    start_offset: Option<i64>,
    log_start_offset: Option<i64>,
    end_offset: Option<i64>,
    /// The backlog: unfinished records, including those in flight.
    lag: Option<i64>,
    members: Vec<String>,
}

impl Progress {
    pub(crate) async fn read(
        group: &str,
        is_share: bool,
        members: &[GroupMember],
        client: &Client,
        gaps: &mut Gaps,
    ) -> Result<Self, ClientError> {
        let mut owners = Owners::new();
        for member in members {
            for partition in member.assignment.iter().flatten() {
                owners.entry(partition.clone()).or_default().push(member);
            }
        }
        if is_share {
            share_rows(group, owners, client, gaps).await.map(Self::Share)
        } else {
            committed_rows(group, owners, client, gaps).await.map(Self::Committed)
        }
    }

    /// The sum of the known lags, or `None` if none is known.
    pub(super) fn total_lag(&self) -> Option<i64> {
        match self {
            Self::Committed(rows) => {
                rows.iter().filter_map(|it| it.lag).reduce(i64::saturating_add)
            }
            Self::Share(rows) => rows.iter().filter_map(|it| it.lag).reduce(i64::saturating_add),
        }
    }

    pub(super) fn print(&self, out: &mut Out) -> Result<(), Failure> {
        match self {
            Self::Committed(rows) => print_committed(rows, out),
            Self::Share(rows) => {
                out.rows(rows, &["topic", "partition", "start", "end", "lag", "members"], |row| {
                    vec![
                        row.topic.clone(),
                        row.partition.to_string(),
                        or_dash(row.start_offset),
                        or_dash(row.end_offset),
                        or_dash(row.lag),
                        row.members.len().to_string(),
                    ]
                })
            }
        }
    }
}

fn print_committed(rows: &[CommittedRow], out: &mut Out) -> Result<(), Failure> {
    let columns = ["topic", "partition", "committed", "end", "lag", "member", "host"];
    out.rows(rows, &columns, |row| {
        vec![
            row.topic.clone(),
            row.partition.to_string(),
            or_dash(row.committed),
            or_dash(row.end_offset),
            or_dash(row.lag),
            or_dash(row.member.as_ref()),
            or_dash(row.host.as_ref()),
        ]
    })?;
    for row in rows {
        if let Some((committed, start)) = row.committed.zip(row.log_start_offset)
            && committed < start
        {
            out.note(&format!(
                "{}-{} now starts at offset {start}. The lag excludes the deleted records.",
                row.topic, row.partition
            ))?;
        }
    }
    Ok(())
}

/// The members that each partition is assigned to.
type Owners<'a> = BTreeMap<Partition, Vec<&'a GroupMember>>;

async fn committed_rows(
    group: &str,
    mut owners: Owners<'_>,
    client: &Client,
    gaps: &mut Gaps,
) -> Result<Vec<CommittedRow>, ClientError> {
    let committed = client.committed(group, None).await?;
    for partition in committed.keys() {
        owners.entry(partition.clone()).or_default();
    }
    let (starts, ends) = log_bounds(&owners, client, gaps).await?;
    let rows = owners.into_iter().map(|(partition, owners)| {
        let log_start_offset = starts.get(&partition).copied();
        let end_offset = ends.get(&partition).copied();
        let at = committed.get(&partition).map(|committed| committed.offset);
        let owner = owners.last();
        CommittedRow {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            committed: at,
            log_start_offset,
            end_offset,
            lag: at.zip(end_offset).map(|(at, end)| group_offsets::lag(at, log_start_offset, end)),
            member: owner.map(|owner| owner.member.clone()),
            client_id: owner.map(|owner| owner.client_id.clone()),
            host: owner.map(|owner| owner.host.clone()),
        }
    });
    Ok(rows.collect())
}

async fn share_rows(
    group: &str,
    mut owners: Owners<'_>,
    client: &Client,
    gaps: &mut Gaps,
) -> Result<Vec<ShareRow>, ClientError> {
    let offsets = share_groups::offsets(client, group).await?;
    for (partition, offset) in &offsets {
        owners.entry(partition.clone()).or_default();
        gaps.unreadable.extend(offset.error.clone());
    }
    let (starts, ends) = log_bounds(&owners, client, gaps).await?;
    let rows = owners.into_iter().map(|(partition, owners)| ShareRow {
        topic: partition.topic.to_string(),
        partition: partition.partition,
        start_offset: offsets.get(&partition).and_then(|it| it.start_offset),
        log_start_offset: starts.get(&partition).copied(),
        end_offset: ends.get(&partition).copied(),
        lag: offsets.get(&partition).and_then(|it| it.lag),
        members: owners.iter().map(|owner| owner.member.clone()).collect(),
    });
    Ok(rows.collect())
}

/// The log start offsets and end offsets of the partitions that have a leader.
async fn log_bounds(
    owners: &Owners<'_>,
    client: &Client,
    gaps: &mut Gaps,
) -> Result<(Offsets, Offsets), ClientError> {
    let topics: Vec<&str> = owners.keys().map(|partition| &*partition.topic).collect();
    client.load_topics(&topics).await?;
    let mut readable = Vec::new();
    for partition in owners.keys() {
        match client.partition(&partition.topic, partition.partition).await {
            Ok(_) => readable.push(partition.clone()),
            Err(ClientError::NoLeader { .. }) => drop(gaps.leaderless.insert(partition.clone())),
            // The offsets of a deleted topic remain for a while.
            Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {}
            Err(error) => return Err(error),
        }
    }
    let starts = partitions::offsets(client, &readable, OffsetSpec::Earliest).await?;
    Ok((starts, partitions::offsets(client, &readable, OffsetSpec::Latest).await?))
}
