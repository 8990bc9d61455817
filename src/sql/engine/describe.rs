//! `SHOW` and `DESCRIBE`. They omit what involves a topic that the user may not describe.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt as _, stream};
use ottla_core::security::Operation;
use tokio::time::{Instant, timeout_at};

use super::{
    Outcome, Property, QueryListing, Session, SourceDescription, SourceDetails, TopicListing,
    client_error, properties,
    session::ResultSize,
    state::{State, StoredQuery},
    topics::{self, Topic},
    transient::Transient,
};
use crate::{
    aggregates, functions,
    model::{
        Error, Result, Source, SourceKind,
        ast::{Listing, Name},
    },
    runtime::{Failure, PartitionProgress, QueryState, QueryStatus, StageProgress},
};

/// How long a listing waits for the offsets of all its queries.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_REQUESTS: usize = 16;

impl Session {
    /// The persistent queries and this server's push and ad-hoc queries, with their lag.
    pub(crate) async fn queries(&self) -> Result<Vec<QueryListing>> {
        let mut queries = self.visible_queries(&*self.shared.commands.recent().await).await?;
        let progress = self.progress(&queries).await;
        for query in &mut queries {
            let partitions = query.group.as_ref().and_then(|group| progress.get(group));
            query.lag = partitions.map(|it| it.iter().map(PartitionProgress::lag).sum());
        }
        Ok(queries)
    }

    pub(super) async fn show(
        &self,
        state: &State,
        what: Listing,
        is_extended: bool,
    ) -> Result<Outcome> {
        Ok(match what {
            Listing::Sources(kind) if is_extended => self.describe_all(state, kind, true).await?,
            Listing::Sources(kind) => Outcome::Sources(kind, self.sources(state, kind).await?),
            Listing::Topics { all } => {
                Outcome::Topics { topics: self.topics(all, is_extended).await?, is_extended }
            }
            Listing::Queries if is_extended => {
                let queries = self.visible_queries(state).await?.into_iter();
                let mut size = ResultSize::default();
                let explain = |query| size.admit(self.explanation(state, query), "EXPLAIN id");
                Outcome::Explanations(queries.map(explain).collect::<Result<_>>()?)
            }
            Listing::Queries => Outcome::Queries(self.visible_queries(state).await?),
            Listing::Functions => Outcome::Functions(all_functions()),
            Listing::Types => Outcome::Types(state.catalog.types.clone()),
            Listing::Properties => Outcome::Properties(self.list_properties()),
            Listing::Variables => Outcome::Variables(self.variables.clone()),
        })
    }

    pub(super) async fn describe(
        &self,
        state: &State,
        name: &Name,
        is_extended: bool,
    ) -> Result<Outcome> {
        let source = state.source(name)?;
        self.access.require(Operation::Describe, &source.topic).await?;
        let queries = self.visible_queries(state).await?;
        Ok(Outcome::Description(Box::new(self.description(source, &queries, is_extended).await?)))
    }

    pub(super) async fn describe_all(
        &self,
        state: &State,
        kind: SourceKind,
        is_extended: bool,
    ) -> Result<Outcome> {
        let (queries, mut descriptions) = (self.visible_queries(state).await?, Vec::new());
        let mut size = ResultSize::default();
        for source in self.sources(state, kind).await? {
            let description = self.description(&source, &queries, is_extended).await?;
            descriptions.push(size.admit(description, "DESCRIBE name")?);
        }
        Ok(Outcome::Descriptions(descriptions))
    }

    /// A user's own queries are always visible, so that one whose rights were revoked shows why.
    /// A transient query's text can hold a client's values, so only its user and administrators see it.
    pub(super) async fn visible_queries(&self, state: &State) -> Result<Vec<QueryListing>> {
        let topics = Vec::from_iter(state.queries.values().flat_map(|it| it.definition.topics()));
        let visible = self.access.visible(topics).await?;
        let is_administrator = self.access.is_administrator().await?;
        let manages =
            |user: &super::User| is_administrator || user.principal == self.access.user.principal;
        let persistent = state.queries.values().filter(|query| {
            manages(&query.owner) || query.definition.topics().all(|topic| visible.contains(topic))
        });
        let transient = self.shared.transients.list();
        let transient = transient.iter().filter(|query| manages(&query.user));
        let persistent = persistent.map(|query| self.list_persistent(query));
        Ok(persistent.chain(transient.map(|query| list_transient(query))).collect())
    }

    fn list_persistent(&self, query: &StoredQuery) -> QueryListing {
        let (definition, options) = (&query.definition, &self.shared.options);
        let mut status = options.runtime.status(&definition.id).unwrap_or_default();
        if let Some(error) = self.shared.unplanned.lock().get(&definition.id) {
            status.state = QueryState::Error;
            let (timestamp_ms, error) = (options.clock.wall_ms(), error.clone());
            status.failures.push(Failure { timestamp_ms, error });
        } else if query.is_paused {
            status.state = QueryState::Paused;
        }
        QueryListing {
            id: definition.id.clone(),
            statement: definition.statement.clone(),
            sources: definition.sources.iter().map(|source| source.name.clone()).collect(),
            sink: Some(Arc::new(definition.sink.clone())),
            group: Some(options.runtime.group(&definition.id, definition.start.incarnation)),
            status,
            lag: None,
        }
    }

    async fn progress(&self, queries: &[QueryListing]) -> BTreeMap<String, Vec<PartitionProgress>> {
        let groups = self.stage_progress(queries).await.into_iter();
        groups.map(|(group, all)| (group, all.into_iter().map(|it| it.1).collect())).collect()
    }

    /// The progress of persistent queries by group, as far as the cluster reports it in time.
    pub(super) async fn stage_progress(
        &self,
        queries: &[QueryListing],
    ) -> BTreeMap<String, Vec<StageProgress>> {
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        let mut requests = Vec::new();
        for query in queries {
            requests.push(async move {
                let group = query.group.clone()?;
                let progress = self.shared.options.runtime.progress(&query.id);
                Some((group, timeout_at(deadline, progress).await.ok()?.ok()?))
            });
        }
        let results: Vec<_> =
            stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS).collect().await;
        results.into_iter().flatten().collect()
    }

    async fn sources(&self, state: &State, kind: SourceKind) -> Result<Vec<Arc<Source>>> {
        let mut sources = Vec::from_iter(state.catalog.sources.values().cloned());
        sources.retain(|source| source.kind == kind);
        let topics = Vec::from_iter(sources.iter().map(|source| source.topic.as_str()));
        let visible = self.access.visible(topics).await?;
        sources.retain(|source| visible.contains(&source.topic));
        Ok(sources)
    }

    async fn description(
        &self,
        source: &Arc<Source>,
        queries: &[QueryListing],
        is_extended: bool,
    ) -> Result<SourceDescription> {
        let (mut readers, mut writers) = (Vec::new(), Vec::new());
        for query in queries {
            let Some(sink) = &query.sink else { continue };
            readers.extend(query.sources.contains(&source.name).then(|| query.clone()));
            writers.extend((sink.name == source.name).then(|| query.clone()));
        }
        let mut details = None;
        if is_extended {
            let layout = self.access.topic(&source.topic).await?;
            details = Some(SourceDetails {
                partitions: layout.as_ref().map_or(0, topics::Layout::partitions),
                replication_factor: layout.and_then(|it| it.replication_factor()).unwrap_or(0),
                progress: self.progress(&writers).await,
            });
        }
        Ok(SourceDescription { source: Arc::clone(source), readers, writers, details })
    }

    async fn topics(&self, all: bool, is_extended: bool) -> Result<Vec<TopicListing>> {
        let mut listings = Vec::new();
        for (name, topic) in topics::describe(&self.access.client, None).await? {
            if let Topic::Found(layout) = topic
                && (all || !(layout.is_internal || is_hidden(&name)))
            {
                let replicas = layout.replicas;
                listings.push(TopicListing { name, replicas, groups: 0, consumers: 0 });
            }
        }
        if is_extended {
            self.count_consumers(&mut listings).await?;
        }
        Ok(listings)
    }

    /// Counts the groups that the user may describe.
    async fn count_consumers(&self, listings: &mut [TopicListing]) -> Result<()> {
        let client = &self.access.client;
        let groups = client.list_groups().await;
        let groups = groups.map_err(|error| client_error(&error).context("cannot list groups"))?;
        let mut requests = Vec::new();
        for listing in &groups {
            requests.push(client.describe_group(&listing.group));
        }
        let mut descriptions = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS);
        while let Some(description) = descriptions.next().await {
            let Ok(description) = description else { continue };
            let mut consumers = BTreeMap::<&str, usize>::new();
            for member in &description.members {
                let assigned = member.assignment.iter().flatten().map(|it| &*it.topic);
                for topic in BTreeSet::from_iter(assigned) {
                    *consumers.entry(topic).or_default() += 1;
                }
            }
            for listing in listings.iter_mut() {
                if let Some(count) = consumers.get(listing.name.as_str()) {
                    listing.groups += 1;
                    listing.consumers += count;
                }
            }
        }
        Ok(())
    }

    fn list_properties(&self) -> Vec<Property> {
        let (options, current) = (&self.shared.options, self.properties());
        let mut fixed = options.properties.clone();
        fixed.retain(|key, _| properties::canonical(key).is_err());
        fixed.insert("ksql.service.id".to_owned(), options.service_id.clone());
        let fixed = fixed.into_iter().map(|(name, value)| Property {
            name,
            value: Some(value),
            is_editable: false,
            is_overridden: false,
            is_default: false,
        });
        let editable = current.effective().into_iter().map(|(name, value)| Property {
            is_editable: true,
            is_overridden: self.overrides.values().contains_key(&name),
            is_default: !current.values().contains_key(&name),
            name,
            value,
        });
        let mut all = Vec::from_iter(fixed.chain(editable));
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }
}

fn list_transient(query: &Transient) -> QueryListing {
    let mut status = QueryStatus { state: QueryState::Running, ..QueryStatus::default() };
    status.counters.produced = query.rows.load(Ordering::Relaxed);
    status.counters.rejected = query.statistics.errors();
    QueryListing {
        id: query.id.clone(),
        statement: query.statement.clone(),
        sources: query.sources.clone(),
        sink: None,
        group: None,
        status,
        lag: None,
    }
}

/// Whether a topic holds the state of a service, so that only `SHOW ALL TOPICS` lists it.
fn is_hidden(topic: &str) -> bool {
    const CONNECT: [&str; 4] =
        ["connect-configs", "connect-offsets", "connect-status", "connect-statuses"];
    ["__", "_confluent", "_ottla"].iter().any(|prefix| topic.starts_with(prefix))
        || topic == "_schemas"
        || CONNECT.contains(&topic)
}

fn all_functions() -> Vec<functions::Description> {
    let mut all = functions::descriptions();
    all.extend(aggregates::descriptions());
    all.sort_by_key(|function| function.name);
    all
}

pub(super) fn function(name: &Name) -> Result<Outcome> {
    let found = all_functions().into_iter().find(|it| it.name.eq_ignore_ascii_case(&name.text));
    found.map(Outcome::Function).ok_or_else(|| {
        let message = format!("function {} does not exist; SHOW FUNCTIONS lists them", name.text);
        Error::statement(message).at(name.position)
    })
}
