//! The consumer as a group member: assignment changes and offset commits, for both protocols.
//!
//! A partition passes through these steps: the group assigns it; a background task looks up its
//! start offset; the application receives `Assigned` and owns it; the application receives
//! `Revoked`; the next poll commits it and releases it. `Lost` replaces the last two steps.
//!
//! Invariant: the group learns of a release only in a poll after the one that returned `Revoked`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::{Either, select};
use kafka_protocol::messages::ApiKey;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    Consumer, ConsumerConfig,
    heartbeat::{Member, PartitionId, Session, Subscription},
};
use crate::{
    cluster::Client,
    error::ClientError,
    fetched::Fetched,
    membership::{GroupConfig, Membership},
    offsets::{Committed, GroupMetadata, Partition},
    retrying,
    wire::Error as WireError,
};

/// How often a commit is tried while the member epoch changes under it.
const STALE_EPOCH_ATTEMPTS: u32 = 5;

/// The result of [`Consumer::poll_event`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ConsumerEvent {
    /// Batches of one partition.
    Records(Fetched),
    /// The application now also owns these partitions.
    Assigned(Vec<Partition>),
    /// The application must finish its work on these partitions, including any commit, before it
    /// polls again. That poll hands them back to the group.
    Revoked(Vec<Partition>),
    /// The member was fenced or its session expired. Another member may already own these
    /// partitions, so their offsets cannot be committed.
    Lost(Vec<Partition>),
}

#[derive(Debug)]
enum Protocol {
    Classic(Box<Membership>),
    Consumer { member: Arc<Member>, session: Option<Session>, has_joined: bool },
}

/// Where a newly assigned partition starts.
#[derive(Debug)]
struct Start {
    partition: Partition,
    /// `None` in a classic group.
    id: Option<PartitionId>,
    offset: i64,
    /// Whether the offset comes from the reset policy.
    is_reset: bool,
}

type Starts = Result<Vec<Start>, ClientError>;

/// A lookup of start offsets. It runs in the background because it waits for open transactions.
#[derive(Debug)]
struct Starting {
    claimed: BTreeSet<PartitionId>,
    task: JoinHandle<Starts>,
    result: Option<Starts>,
}

impl Starting {
    async fn finish(&mut self) {
        if self.result.is_none() {
            self.result = Some((&mut self.task).await.unwrap_or(Err(ClientError::Closed)));
        }
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A consumer's membership.
#[derive(Debug)]
pub(super) struct Group {
    protocol: Protocol,
    /// The partitions that the application owns.
    owned: BTreeMap<Partition, Option<PartitionId>>,
    /// The owned partitions that the last poll reported as revoked.
    revoking: Vec<Partition>,
    starting: Option<Starting>,
}

impl Group {
    fn config(&self) -> &GroupConfig {
        match &self.protocol {
            Protocol::Classic(membership) => membership.config(),
            Protocol::Consumer { member, .. } => &member.config,
        }
    }

    const fn session(&self) -> Option<&Session> {
        match &self.protocol {
            Protocol::Classic(_) => None,
            Protocol::Consumer { session, .. } => session.as_ref(),
        }
    }

    fn metadata(&self) -> Option<GroupMetadata> {
        match &self.protocol {
            Protocol::Classic(classic) => classic.holds_assignment().then(|| classic.metadata()),
            Protocol::Consumer { member, session, .. } => session.as_ref()?.metadata(member),
        }
    }

    /// Whether no assignment change is in progress.
    pub(super) fn is_settled(&self) -> bool {
        self.starting.is_none()
            && match &self.protocol {
                Protocol::Classic(membership) => !membership.signal().wants_rejoin(),
                Protocol::Consumer { .. } => self.session().is_some_and(Session::is_settled),
            }
    }

    /// Returns when [`Consumer::rebalance`] may have work. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        let signalled = std::pin::pin!(match &self.protocol {
            Protocol::Classic(membership) => {
                let signal = membership.signal();
                Either::Left(async move { signal.raised().await })
            }
            Protocol::Consumer { session: Some(session), .. } => Either::Right(session.changed()),
            Protocol::Consumer { session: None, .. } => return,
        });
        match &mut self.starting {
            Some(starting) => {
                select(signalled, std::pin::pin!(starting.finish())).await;
            }
            None => signalled.await,
        }
    }
}

impl Consumer {
    /// Reads the partitions of `topics` that a classic group assigns. The next poll joins it.
    pub fn subscribe(&mut self, topics: &[&str], group: GroupConfig) {
        let topics = topics.iter().map(|topic| Arc::from(*topic)).collect();
        let membership = Membership::new(self.client.clone(), group, topics);
        self.set_group(Protocol::Classic(Box::new(membership)));
    }

    /// Reads the partitions that a group with the consumer protocol (KIP-848) assigns. The next poll
    /// joins it. `server_assignor` is `uniform`, `range`, or `None` for the broker's default.
    ///
    /// The coordinator sets the heartbeat interval and the session timeout, and `group.assignor`
    /// does not apply. The consumer considers its partitions lost after `group.session_timeout`
    /// without a successful heartbeat, so that should not exceed the coordinator's timeout.
    pub fn subscribe_consumer_protocol(
        &mut self,
        subscription: Subscription,
        group: GroupConfig,
        server_assignor: Option<&str>,
    ) {
        let member = Arc::new(Member {
            client: self.client.clone(),
            config: group,
            subscription,
            assignor: server_assignor.map(str::to_owned),
            id: self.client.new_member_id(),
            lane: self.client.lane(),
        });
        self.set_group(Protocol::Consumer { member, session: None, has_joined: false });
    }

    fn set_group(&mut self, protocol: Protocol) {
        self.assign([]);
        let group =
            Group { protocol, owned: BTreeMap::new(), revoking: Vec::new(), starting: None };
        self.commit_at = group.config().auto_commit.map(|interval| Instant::now() + interval);
        self.group = Some(group);
    }

    /// The member's identity, for
    /// [`TransactionalProducer::send_offsets`](crate::TransactionalProducer::send_offsets). `None`
    /// before the member has joined and after it has lost its partitions.
    #[must_use]
    pub fn group_metadata(&self) -> Option<GroupMetadata> {
        self.group.as_ref()?.metadata()
    }

    /// Makes a classic member send heartbeats until it polls again, even after a rebalance has
    /// started. The group then waits for it up to the rebalance timeout, not the session timeout.
    pub fn heartbeat_until_rejoin(&mut self) {
        if let Some(Group { protocol: Protocol::Classic(membership), .. }) = &mut self.group {
            membership.heartbeats_until_rejoin = true;
        }
    }

    /// Checks with the coordinator that a classic member still owns its partitions. If it does not,
    /// the next poll returns [`ConsumerEvent::Lost`] before any record.
    ///
    /// # Errors
    /// If the coordinator is unreachable or rejects the heartbeat for another reason.
    pub async fn confirm_assignment(&mut self) -> Result<bool, ClientError> {
        match &mut self.group {
            Some(Group { protocol: Protocol::Classic(membership), .. }) => {
                membership.confirm().await
            }
            _ => Ok(self.group_metadata().is_some()),
        }
    }

    /// Seeks every partition to the group's committed offset, or to the position that it had when it
    /// was assigned if there is none. Call it after an aborted transaction.
    ///
    /// # Errors
    /// As [`Client::committed_stable`]. The positions are then unchanged.
    pub async fn rewind(&mut self) -> Result<(), ClientError> {
        let mut offsets = self.initial.clone();
        if let Some(group) = self.group.as_ref().filter(|_| !offsets.is_empty()) {
            let partitions: Vec<_> = offsets.keys().cloned().collect();
            let name = group.config().group.clone();
            let committed = self.client.committed_stable(&name, Some(&partitions)).await?;
            offsets.extend(committed.into_iter().map(|(partition, at)| (partition, at.offset)));
        }
        offsets.iter().for_each(|(partition, offset)| self.seek(partition, *offset));
        Ok(())
    }

    /// Commits [`Consumer::delivered`], and returns the offsets that changed.
    ///
    /// # Errors
    /// If the coordinator rejects the commit or is unreachable.
    pub async fn commit(&mut self) -> Result<BTreeMap<Partition, i64>, ClientError> {
        let mut changed = self.delivered.clone();
        changed.retain(|partition, offset| self.committed.get(partition) != Some(offset));
        let offsets = changed.iter().map(|(p, at)| (p.clone(), Committed::at(*at))).collect();
        let mut attempts = 0;
        loop {
            let Some(member) = self.group_metadata() else { return Ok(BTreeMap::new()) };
            attempts += 1;
            match self.client.commit_as(&member, &offsets).await {
                // A concurrent heartbeat has raised the epoch.
                Err(error)
                    if error.wire() == Some(WireError::StaleMemberEpoch)
                        && attempts < STALE_EPOCH_ATTEMPTS =>
                {
                    sleep(self.client.backoff(attempts)).await;
                }
                committed => break committed?,
            }
        }
        self.committed.extend(changed.clone());
        Ok(changed)
    }

    /// Commits if auto-commit is on, and leaves the group even if the commit is rejected.
    ///
    /// # Errors
    /// As [`Consumer::commit`].
    pub async fn close(mut self) -> Result<(), ClientError> {
        let committed =
            if self.commit_at.is_some() { self.commit().await.map(drop) } else { Ok(()) };
        let is_reachable = !committed.as_ref().is_err_and(ClientError::is_unreachable);
        let Some(group) = self.group.take().filter(|_| is_reachable) else { return committed };
        committed.and(match group.protocol {
            Protocol::Classic(mut membership) => membership.leave().await,
            Protocol::Consumer { member, session: Some(session), .. } => {
                drop(session);
                member.leave().await
            }
            Protocol::Consumer { session: None, .. } => Ok(()),
        })
    }

    pub(super) async fn commit_if_due(&mut self) -> Result<(), ClientError> {
        let interval = self.group.as_ref().and_then(|group| group.config().auto_commit);
        if let (Some(at), Some(interval)) = (self.commit_at, interval)
            && Instant::now() >= at
        {
            self.commit_at = Some(Instant::now() + interval);
            match self.commit().await {
                // A rebalance has started, and the next owner commits these partitions.
                Err(error) if error.wire().is_some() => {
                    tracing::debug!(%error, "offset commit failed");
                }
                other => drop(other?),
            }
        }
        Ok(())
    }

    /// Advances the membership up to the next change that the application must see.
    pub(super) async fn rebalance(&mut self) -> Result<Option<ConsumerEvent>, ClientError> {
        self.release_revoked().await;
        let Some(group) = &mut self.group else { return Ok(None) };
        if !group.owned.is_empty() && group.metadata().is_none() {
            let lost = std::mem::take(&mut group.owned).into_keys().collect();
            self.assign([]);
            return Ok(Some(ConsumerEvent::Lost(lost)));
        }
        match group.protocol {
            Protocol::Classic(_) => group.advance_classic(&self.client, &self.config).await?,
            Protocol::Consumer { .. } => group.advance_consumer(&self.config)?,
        }
        if !group.revoking.is_empty() {
            return Ok(Some(ConsumerEvent::Revoked(group.revoking.clone())));
        }
        let Some(starts) = group.take_starts()? else { return Ok(None) };
        group.owned.extend(starts.iter().map(|start| (start.partition.clone(), start.id)));
        self.assignments += 1;
        for Start { partition, offset, is_reset, .. } in &starts {
            self.positions.insert(partition.clone(), *offset);
            self.initial.insert(partition.clone(), *offset);
            self.behind.insert(partition.clone(), None);
            // Commit reset positions too, as Kafka's consumer does. Otherwise the next member would
            // reset again and skip the records that were produced in between.
            if *is_reset && self.commit_at.is_some() {
                self.delivered.insert(partition.clone(), *offset);
            }
        }
        let assigned = starts.into_iter().map(|start| start.partition).collect();
        Ok(Some(ConsumerEvent::Assigned(assigned)))
    }

    /// Hands back the partitions that the previous poll reported as revoked.
    async fn release_revoked(&mut self) {
        if self.group.as_ref().is_none_or(|group| group.revoking.is_empty()) {
            return;
        }
        if self.commit_at.is_some()
            && let Err(error) = self.commit().await
        {
            tracing::debug!(%error, "offset commit before the revocation failed");
        }
        let Some(group) = &mut self.group else { return };
        let revoked = std::mem::take(&mut group.revoking);
        let ids = revoked.iter().filter_map(|partition| group.owned.remove(partition)?).collect();
        if let Some(session) = group.session() {
            session.release(&ids);
        }
        for partition in &revoked {
            self.forget(partition);
            self.initial.remove(partition);
        }
    }
}

impl Group {
    /// Revokes everything and rejoins, if the group is rebalancing.
    async fn advance_classic(
        &mut self,
        client: &Client,
        config: &ConsumerConfig,
    ) -> Result<(), ClientError> {
        let Protocol::Classic(membership) = &mut self.protocol else { return Ok(()) };
        let signal = membership.signal();
        if signal.wants_rejoin() {
            self.starting = None;
            if !self.owned.is_empty() {
                self.revoking = self.owned.keys().cloned().collect();
                return Ok(());
            }
            let assigned = membership.join().await?.into_iter().map(|p| (p, None)).collect();
            let name = membership.config().group.clone();
            let task = tokio::spawn(find_starts(client.clone(), config.clone(), name, assigned));
            self.starting = Some(Starting { claimed: BTreeSet::new(), task, result: None });
        }
        // Nothing else can be read meanwhile, because the protocol revoked every partition.
        if self.starting.is_some() {
            self.changed().await;
        }
        Ok(())
    }

    /// Reconciles the owned partitions with the coordinator's assignment, revocations first.
    fn advance_consumer(&mut self, config: &ConsumerConfig) -> Result<(), ClientError> {
        let Protocol::Consumer { member, session, has_joined } = &mut self.protocol else {
            return Ok(());
        };
        if let Some(ended) = session.as_ref().and_then(Session::ended) {
            if !self.owned.is_empty() {
                // The session ended just now. The next round reports the loss first.
                return Ok(());
            }
            (*session, self.starting) = (None, None);
            ended?;
        }
        let session = session.get_or_insert_with(|| {
            Session::start(Arc::clone(member), std::mem::replace(has_joined, true))
        });
        let revoked = session.revoked();
        if let Some(obsolete) = self.starting.take_if(|it| !it.claimed.is_disjoint(&revoked)) {
            session.release(&obsolete.claimed);
        }
        if !revoked.is_empty() {
            let owned =
                self.owned.iter().filter(|(_, id)| id.is_some_and(|id| revoked.contains(&id)));
            self.revoking = owned.map(|(partition, _)| partition.clone()).collect();
        }
        if self.revoking.is_empty() && self.starting.is_none() {
            let claimed = session.claim();
            if !claimed.is_empty() {
                let (member, config, ids) = (Arc::clone(member), config.clone(), claimed.clone());
                let task = tokio::spawn(async move {
                    let client = &member.client;
                    let named =
                        retrying!(client, client.deadline(), name_partitions(&member, &ids))?;
                    find_starts(client.clone(), config, member.config.group.clone(), named).await
                });
                self.starting = Some(Starting { claimed, task, result: None });
            }
        }
        Ok(())
    }

    /// The result of a finished lookup. After an error, the next poll starts another lookup.
    fn take_starts(&mut self) -> Result<Option<Vec<Start>>, ClientError> {
        use futures::FutureExt as _;
        let Some(starting) = &mut self.starting else { return Ok(None) };
        starting.finish().now_or_never();
        let Some(result) = starting.result.take() else { return Ok(None) };
        let claimed = std::mem::take(&mut starting.claimed);
        self.starting = None;
        result.map(Some).inspect_err(|_| match &self.protocol {
            Protocol::Classic(membership) => membership.signal().raise(false),
            Protocol::Consumer { session, .. } => {
                session.iter().for_each(|it| it.release(&claimed));
            }
        })
    }
}

/// Resolves topic ids to names. Makes one attempt.
async fn name_partitions(
    member: &Member,
    ids: &BTreeSet<PartitionId>,
) -> Result<Vec<(Partition, Option<PartitionId>)>, ClientError> {
    let client = &member.client;
    let has_unknown = {
        let view = client.view();
        let topics = view.topics_by_id();
        ids.iter().any(|(topic, _)| !topics.contains_key(topic))
    };
    if has_unknown {
        match &member.subscription {
            Subscription::Pattern(_) => client.refresh_all().await?,
            Subscription::Topics(names) => {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                client.refresh(&names, false).await?;
            }
        }
    }
    let view = client.view();
    let topics = view.topics_by_id();
    let name = |&(id, index): &PartitionId| match topics.get(&id) {
        Some(topic) => Ok((Partition::new(Arc::clone(&topic.name), index), Some((id, index)))),
        None => Err(ClientError::refused(
            ApiKey::Metadata,
            id.to_string(),
            WireError::UnknownTopicId,
            None,
        )),
    };
    ids.iter().map(name).collect()
}

/// Looks up the committed offset of each partition, or applies the reset policy.
async fn find_starts(
    client: Client,
    config: ConsumerConfig,
    group: String,
    assigned: Vec<(Partition, Option<PartitionId>)>,
) -> Starts {
    if assigned.is_empty() {
        return Ok(Vec::new());
    }
    let partitions: Vec<_> = assigned.iter().map(|(partition, _)| partition.clone()).collect();
    let committed = client.committed_stable(&group, Some(&partitions)).await?;
    let mut specs = Vec::new();
    for partition in partitions.into_iter().filter(|p| !committed.contains_key(p)) {
        match config.reset {
            Some(spec) => specs.push((partition, spec)),
            None => return Err(ClientError::OutOfRange { partition, offset: -1 }),
        }
    }
    let reset = client.list_offsets_with(&specs, config.read_committed).await?;
    let start = |(partition, id)| {
        let committed = committed.get(&partition).map(|committed| committed.offset);
        let offset = committed.or_else(|| *reset.get(&partition)?).unwrap_or(0);
        Start { partition, id, offset, is_reset: committed.is_none() }
    };
    Ok(assigned.into_iter().map(start).collect())
}
