//! The state machine of one partition of `__consumer_offsets`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kafka_protocol::error::ResponseError;
use ottla_core::{
    base::{ProducerId, TopicId},
    security::Principal,
};
use ottla_limits::budget::{Budgets, Sender};
use ottla_metadata::{GroupSettings, MetadataImage};
use rand::{Rng, rngs::StdRng};

use super::{
    Config, GroupMetrics, Request, Response, Str,
    budget::Accounts,
    classic::{Group, join, sync},
    consumer::{Environment, Settings},
    offsets::{
        Committer, committed::CommittedOffsets, topics::TopicIds, transactions::RecentMarkers,
    },
    own,
    share::Jobs,
    state::{Change, State},
    streams::Transients,
    timers::{Kind, Timer, Timers},
    types::GroupType,
};
use crate::coordinator::{Effects, Failure, Now, Record, ReplayError, Shard, Source, Token};

/// How much of a client's id begins the ids of its members.
const MAX_PREFIX_BYTES: usize = 250;

/// See the module, and [`group`](super).
#[derive(Debug)]
pub struct GroupShard {
    pub(super) config: Arc<Config>,
    rng: StdRng,
    pub(super) environment: Environment,
    /// Resolves the settings of share groups and Streams groups.
    pub(super) settings: GroupSettings,
    pub(super) share_jobs: Jobs,
    pub(super) streams: Transients,
    pub(super) topics: TopicIds,
    /// Classic groups: their decided records, and the rebalance state that no record holds.
    pub(super) groups: BTreeMap<Str, Group>,
    /// What all records make up that have been decided.
    pub(super) decided: State,
    /// What those make up that are committed.
    pub(super) committed: State,
    pub(super) accounts: Accounts,
    pub(super) recent_markers: RecentMarkers,
    pub(super) timers: Timers,
    pub(super) metrics: GroupMetrics,
    /// When offsets are looked through for expired ones; `None` until the log is loaded.
    next_expiry: Option<Duration>,
    is_clock_trusted: bool,
    /// When to continue adding topic IDs to the records of offsets.
    pub(super) next_backfill: Option<Duration>,
}

/// What is to be continued once its records are committed.
#[derive(Debug)]
pub struct Continuation(pub(super) Step);

/// See [`Continuation`].
#[derive(Debug)]
pub(crate) enum Step {
    Assigned(sync::Assignment),
    Replaced(join::Replacement),
    /// This consumer group became a classic group.
    Downgraded(Str),
    /// This share group may have work for the share coordinator.
    ShareWork(Str),
}

/// A [`State`] at a moment.
#[derive(Debug, Clone)]
pub struct Checkpoint(pub(super) State);

/// What a group's methods work with beside the group itself.
pub(crate) struct Cx<'a> {
    pub(super) config: &'a Config,
    pub(super) timers: &'a mut Timers,
    pub(super) state: &'a mut State,
    pub(super) accounts: &'a Accounts,
    pub(super) metrics: &'a GroupMetrics,
    rng: &'a mut StdRng,
    pub(super) now: Now,
    pub(super) out: &'a mut Effects<GroupShard>,
}

impl Cx<'_> {
    /// Decides `changes`: applies and appends them, all or none.
    pub(super) fn write(&mut self, mut changes: Vec<Change>) {
        for change in &mut changes {
            self.accounts.set_owner(change);
            self.state.apply(change);
        }
        let records = changes.iter().map(Change::encode).collect();
        self.out.write(records, Checkpoint(self.state.clone()));
    }

    /// An id that no member has or had: `prefix` and a random UUID, as Kafka makes them.
    pub(super) fn new_member_id(&mut self, prefix: &str) -> Str {
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        let uuid = uuid::Builder::from_random_bytes(bytes).into_uuid();
        let prefix = &prefix[..prefix.floor_char_boundary(MAX_PREFIX_BYTES)];
        Str::from(format!("{prefix}-{uuid}"))
    }

    /// Fails a JoinGroup.
    pub(super) fn join_error(&mut self, token: Token, member: &str, error: ResponseError) {
        self.out.reply_now(token, Response::Join(join::error_response(member, error)));
    }

    /// Fails a SyncGroup.
    pub(super) fn sync_error(&mut self, token: Token, error: ResponseError) {
        self.out.reply_now(token, Response::Sync(sync::error_response(error)));
    }
}

impl GroupShard {
    /// A shard without groups. `rng` makes the ids of members.
    #[must_use]
    pub fn new(config: Arc<Config>, rng: StdRng) -> Self {
        Self {
            config,
            rng,
            environment: Environment::default(),
            settings: GroupSettings::default(),
            share_jobs: Jobs::default(),
            streams: Transients::default(),
            topics: TopicIds::default(),
            groups: BTreeMap::new(),
            decided: State::default(),
            committed: State::default(),
            accounts: Accounts::new(&Budgets::default()),
            recent_markers: RecentMarkers::default(),
            timers: Timers::default(),
            metrics: GroupMetrics::new(),
            next_expiry: None,
            is_clock_trusted: true,
            next_backfill: None,
        }
    }

    /// Replaces the default settings of consumer groups.
    pub fn with_consumer_settings(mut self, settings: Arc<Settings>) -> Self {
        self.environment.set_settings(settings);
        self
    }

    /// Replaces the default settings of share groups and Streams groups.
    pub fn with_settings(mut self, settings: GroupSettings) -> Self {
        self.settings = settings;
        self
    }

    /// A random UUID in Kafka's text form, for a member of a consumer group.
    pub(super) fn random_member_id(&mut self) -> Str {
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        TopicId(uuid::Builder::from_random_bytes(bytes).into_uuid()).to_string().into()
    }

    /// The groups, and apart from them what their methods need.
    pub(super) fn split<'a>(
        &'a mut self,
        now: Now,
        out: &'a mut Effects<Self>,
    ) -> (&'a mut BTreeMap<Str, Group>, Cx<'a>) {
        let Self { config, rng, groups, decided: state, timers, accounts, metrics, .. } = self;
        (groups, Cx { config, timers, state, accounts, metrics, rng, now, out })
    }

    /// Builds the classic group `id` from the decided records, if they define one.
    fn materialize(&self, id: &Str, now_ms: i64) -> Option<Group> {
        if self.decided.managed(id).is_some() {
            return None;
        }
        match self.decided.groups.get(id) {
            Some(metadata) => Some(Group::restore(id.clone(), metadata)),
            None => self.decided.has_offsets(id).then(|| Group::new(id.clone(), now_ms)),
        }
    }

    /// Takes a group away that no record names any more.
    pub(super) fn drop_group(
        &mut self,
        id: &Str,
        failure: ResponseError,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let (groups, mut cx) = self.split(now, out);
        if let Some(mut group) = groups.remove(id) {
            group.fail_waiting(failure, &mut cx);
            cx.timers.cancel_group(id);
        }
    }

    /// Adds a classic group that was loaded or converted, and starts its sessions.
    pub(super) fn install_group(&mut self, mut group: Group, now: Now, out: &mut Effects<Self>) {
        let (groups, mut cx) = self.split(now, out);
        group.start_sessions(&mut cx);
        // The limit may have been lowered, and a downgrade leaves no leader if it needs a rebalance.
        let is_too_large = group.members.len() > usize::try_from(cx.config.max_size).unwrap_or(0);
        if is_too_large || (group.leader.is_none() && !group.members.is_empty()) {
            group.prepare_rebalance(&mut cx);
        }
        groups.insert(group.id.clone(), group);
    }

    /// If the group's upgrade was rolled back too, the classic group is the downgrade's result, and
    /// must be rebuilt from its record.
    fn downgrade_failed(&mut self, id: &Str, failure: Failure, now: Now, out: &mut Effects<Self>) {
        if let Some(group) = self.materialize(id, now.wall_ms) {
            self.drop_group(id, failure, now, out);
            self.install_group(group, now, out);
        }
    }

    fn timer_expired(&mut self, timer: &Timer, now: Now, out: &mut Effects<Self>) {
        let (groups, mut cx) = self.split(now, out);
        match (&timer.kind, groups.get_mut(&timer.group)) {
            (Kind::Consumer(timeout, member), _) => {
                self.member_timed_out(&timer.group, member, *timeout, now, out);
            }
            (Kind::ShareSession(member), _) => {
                self.share_session_expired(&timer.group, member, out);
            }
            (Kind::ShareRetry, _) => self.attempt_share_work(&timer.group, out),
            (Kind::Streams(timeout), _) => {
                self.streams_timeout_expired(&timer.group, timeout, now, out);
            }
            (_, None) => {}
            (Kind::Join, Some(group)) => group.join_phase_expired(&mut cx),
            (Kind::Sync, Some(group)) => group.sync_phase_expired(&mut cx),
            (Kind::Heartbeat(member), Some(group)) => group.session_expired(member, &mut cx),
        }
    }
}

impl Shard for GroupShard {
    type Request = Request;
    type Response = Response;
    type Continuation = Continuation;
    type Checkpoint = Checkpoint;

    fn replay(&mut self, record: &Record, source: Source) -> Result<(), ReplayError> {
        if let Some(change) = Change::decode(record)? {
            match source.transaction {
                Some(producer) => self.decided.apply_in_transaction(producer, &change),
                None => self.decided.apply(&change),
            }
            return Ok(());
        }
        self.decided.consumers.replay(record)?;
        self.decided.shares.replay(record)?;
        self.decided.streams.replay(record)
    }

    fn replay_end_transaction(&mut self, producer: ProducerId, committed: bool) {
        self.decided.end_transaction(producer, committed);
    }

    fn loaded(&mut self, now: Now, out: &mut Effects<Self>) {
        self.topics.handle_loaded(&self.decided);
        let ids = self.decided.groups.keys().chain(self.decided.groups_with_offsets());
        let ids: Vec<_> = ids.cloned().collect();
        for id in ids {
            if let Some(group) = self.materialize(&id, now.wall_ms) {
                self.install_group(group, now, out);
            }
        }
        self.charge_all();
        self.next_expiry = Some(now.monotonic + self.config.offsets_retention_check_interval);
    }

    fn metadata_changed(&mut self, image: &Arc<MetadataImage>, now: Now, out: &mut Effects<Self>) {
        let before = self.environment.topics_version.map(|_| Arc::clone(&self.topics.image));
        self.set_image(image, now);
        self.topics_changed(image, now, out);
        self.share_image_changed(before.as_ref(), now, out);
        match before {
            Some(before) => self.note_recreated_topics(&before),
            None => self.start_streams_groups(now),
        }
    }

    /// Members must be heard whatever waits, or their sessions end.
    fn can_be_put_off(request: &Request) -> bool {
        use Request::{CommitInTransaction, CommitOffsets, Delete, DeleteOffsets};
        matches!(
            request,
            CommitOffsets { .. } | CommitInTransaction(_) | Delete { .. } | DeleteOffsets(_)
        )
    }

    fn set_sender(&mut self, principal: Principal) {
        self.accounts.sender = Sender::new(principal);
    }

    fn handle(&mut self, token: Token, request: Request, now: Now, out: &mut Effects<Self>) {
        let charged_group = request.charged_group();
        match request {
            Request::Join { request, version, client } => {
                self.join(token, &request, version, client, now, out);
            }
            Request::Sync(request) => self.sync(token, &request, now, out),
            Request::Heartbeat(request) => self.heartbeat(token, &request, now, out),
            Request::Leave(request) => self.leave(token, &request, now, out),
            Request::CommitOffsets { request, version } => {
                self.commit_offsets(token, &request, Committer::Consumer { version }, now, out);
            }
            Request::CommitInTransaction(commit) => {
                self.commit_in_transaction(token, &commit, now, out);
            }
            Request::FetchOffsets { group, require_stable } => {
                match self
                    .validate_consumer_fetch(&group)
                    .and_then(|()| self.validate_streams_fetch(&group))
                {
                    Ok(()) => self.fetch_offsets(token, &group, require_stable, out),
                    Err(error) => out.fail(token, error),
                }
            }
            Request::ConsumerHeartbeat(beat) => self.consumer_heartbeat(token, &beat, now, out),
            Request::ConsumerDescribe(group) => self.describe_consumer_group(token, group, out),
            Request::ShareHeartbeat(beat) => self.share_heartbeat(token, &beat, now, out),
            Request::ShareDescribe(id) => {
                out.reply_now(token, Response::ShareDescribe(self.describe_share_group(id)));
            }
            Request::ListSharePartitions(id) => {
                out.reply_now(token, Response::ListSharePartitions(self.share_partitions(&id)));
            }
            Request::AlterShareOffsets(id, offsets) => {
                let results = self.alter_share_offsets(&id, &offsets, now, out);
                out.reply(token, Response::AlterShareOffsets(results));
            }
            Request::DeleteShareOffsets(id, topics) => {
                let results = self.delete_share_offsets(&id, &topics, now, out);
                out.reply(token, Response::DeleteShareOffsets(results));
            }
            Request::AwaitShareState(id) => self.await_share_state(token, &own(&id), out),
            Request::ShareWorkFinished(outcome) => {
                self.share_work_finished(&outcome, now, out);
                out.reply_now(token, Response::ShareWorkFinished);
            }
            Request::StreamsHeartbeat(beat) => self.streams_heartbeat(token, &beat, now, out),
            Request::StreamsDescribe { group, with_description } => {
                let described = self.describe_streams_group(&group, with_description);
                out.reply_now(token, Response::StreamsDescribe(described));
            }
            Request::UpdateStreamsDescription(update) => {
                let result = self.update_description(update, out);
                out.reply(token, Response::UpdateStreamsDescription(result));
            }
            Request::DeleteOffsets(request) => self.delete_offsets(token, &request, now, out),
            Request::Describe { groups, version } => self.describe(token, &groups, version, out),
            Request::List(request) => self.list(token, &request, out),
            Request::Delete { groups } => self.delete_groups(token, groups, now, out),
            Request::TopicsDeleted(topics) => self.topics_deleted(token, &topics, now, out),
            Request::EndTransaction(marker) => self.end_transaction(token, marker, now, out),
            Request::Committed => {
                let committed = CommittedOffsets {
                    state: self.committed.clone(),
                    topics: self.topics.clone(),
                    groups: self.summaries(),
                };
                out.reply_now(token, Response::Committed(committed));
            }
        }
        if let Some(id) = charged_group {
            self.charge_group(&id);
        }
        self.charge_offsets();
        self.accounts.sender = Sender::default();
    }

    fn expire(&mut self, now: Now, out: &mut Effects<Self>) {
        while let Some(timer) = self.timers.pop_due(now.monotonic) {
            self.timer_expired(&timer, now, out);
            self.charge_group(&timer.group);
        }
        if self.next_expiry.is_some_and(|at| at <= now.monotonic) {
            self.next_expiry = Some(now.monotonic + self.config.offsets_retention_check_interval);
            if self.is_clock_trusted {
                self.expire_offsets(now, out);
            }
        }
        if self.next_backfill.take_if(|at| *at <= now.monotonic).is_some() {
            self.backfill_topic_ids(now, out);
        }
        self.charge_offsets();
    }

    fn set_clock_trusted(&mut self, is_trusted: bool) {
        self.is_clock_trusted = is_trusted;
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.timers
            .next_deadline()
            .into_iter()
            .chain(self.next_expiry)
            .chain(self.next_backfill)
            .min()
    }

    fn complete(
        &mut self,
        continuation: Continuation,
        result: Result<(), Failure>,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let group = match &continuation.0 {
            Step::Assigned(assignment) => assignment.group.clone(),
            Step::Replaced(replacement) => replacement.group.clone(),
            Step::Downgraded(id) | Step::ShareWork(id) => id.clone(),
        };
        match continuation.0 {
            Step::Assigned(assignment) => self.assigned(assignment, result, now, out),
            Step::Replaced(replacement) => self.replaced(replacement, result, now, out),
            // After a failure, the rollback has scheduled a retry.
            Step::ShareWork(id) if result.is_ok() => self.attempt_share_work(&id, out),
            Step::ShareWork(_) => {}
            Step::Downgraded(id) => {
                if let Err(failure) = result {
                    self.downgrade_failed(&id, failure, now, out);
                }
            }
        }
        self.charge_group(&group);
    }

    fn checkpoint(&self) -> Checkpoint {
        Checkpoint(self.decided.clone())
    }

    fn committed(&mut self, checkpoint: &Checkpoint) {
        self.committed.clone_from(&checkpoint.0);
    }

    fn revert(
        &mut self,
        checkpoint: &Checkpoint,
        failure: Failure,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let refused = std::mem::replace(&mut self.decided, checkpoint.0.clone());
        // Undoes the creation, deletion and conversion of classic groups.
        let is_gone = |id: &&Str| self.decided.group_type(id) != Some(GroupType::Classic);
        let gone: Vec<_> = self.groups.keys().filter(is_gone).cloned().collect();
        for id in gone {
            self.drop_group(&id, failure, now, out);
        }
        let named = self.decided.groups.keys().chain(self.decided.groups_with_offsets());
        let back: Vec<_> = named.filter(|id| !self.groups.contains_key(*id)).cloned().collect();
        for id in back {
            let Some(group) = self.materialize(&id, now.wall_ms) else { continue };
            self.install_group(group, now, out);
        }
        self.restore_consumer_groups(&refused.consumers, now);
        self.restore_share_groups(&refused.shares, now);
        self.restore_streams_groups(&refused.streams, now);
        self.charge_all();
    }

    fn unload(&mut self, out: &mut Effects<Self>) {
        let now = Now { monotonic: Duration::ZERO, wall_ms: 0 };
        let (groups, mut cx) = self.split(now, out);
        for group in groups.values_mut() {
            group.fail_waiting(ResponseError::NotCoordinator, &mut cx);
        }
        groups.clear();
        self.share_jobs.unload(out);
        self.timers.clear();
        (self.next_expiry, self.next_backfill) = (None, None);
    }
}
