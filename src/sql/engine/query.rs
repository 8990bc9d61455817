//! Routes a `SELECT` to a push query, a pull query or an ad-hoc query.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use ottla_core::security::random_bytes;

use super::{
    Failed, QueryKind, ResultRow, Rows, Session,
    access::Needs,
    derive::{id_part, relations},
    session::{Origin, count_text, is_query},
    state::State,
    transient::{RowBatches, Supervision, Transient},
};
use crate::{
    model::{
        Error, Event, Result, SourceKind, Value,
        ast::{Query, Statement},
        plan::ResultShape,
    },
    planner::{self, PullPlan, Purpose},
    runtime::{Events, PullQuery, PushQuery},
    syntax::{self, Parsed, Piece},
};

/// A number that another user cannot guess.
pub(super) fn random_id() -> u64 {
    u64::from_le_bytes(random_bytes()) >> 1
}

impl Session {
    /// Starts one `SELECT` or `PRINT`, which `SET` and `DEFINE` statements may precede. Without
    /// `has_tombstones`, a push query on a table omits the deletions of rows.
    pub(crate) async fn query(&mut self, text: &str, has_tombstones: bool) -> Result<Rows, Failed> {
        let shared = Arc::clone(&self.shared);
        shared.threads.run(Box::pin(self.query_in_place(text, has_tombstones))).await
    }

    async fn query_in_place(&mut self, text: &str, has_tombstones: bool) -> Result<Rows, Failed> {
        let pieces = syntax::split(text).map_err(|error| Failed::new(error, text))?;
        let Some((last, settings)) = pieces.split_last() else {
            return Err(Failed::new(Error::statement("the request has no query; send one"), text));
        };
        let mut bytes = 0;
        for piece in settings {
            self.apply_setting(piece, &mut bytes).map_err(|error| Failed::at(error, piece))?;
        }
        self.start_query(last, has_tombstones).await.map_err(|error| Failed::at(error, last))
    }

    /// Ends a push query, an ad-hoc query or a `PRINT` of this server.
    pub(crate) async fn close_query(&self, id: &str) -> Result<()> {
        let query = self.shared.transients.find(id).ok_or_else(|| {
            Error::statement(format!("no query with the ID {id} runs on this server"))
        })?;
        self.access.require_manager(&query.user, &format!("query {id}")).await?;
        self.close(&query).await;
        Ok(())
    }

    /// The plan of a query without `EMIT`, if it is a pull query.
    pub(super) async fn pull_plan(&self, state: &State, query: &Query) -> Result<Option<PullPlan>> {
        // The planner's errors name columns, which only a reader of the topic may learn.
        let Some(source) = state.catalog.sources.get(&query.from.source.text) else {
            return Ok(None);
        };
        self.access.require(ottla_core::security::Operation::Read, &source.topic).await?;
        self.planner().pull(query, &state.catalog)
    }

    pub(super) fn listing(&self, id: &str, origin: Origin<'_>, sources: Vec<String>) -> Transient {
        Transient {
            id: id.to_owned(),
            user: self.access.user.clone(),
            statement: origin.text.to_owned(),
            sources,
            rows: 0.into(),
            statistics: Default::default(),
            closed: tokio::sync::Notify::new(),
            ended: tokio::sync::Notify::new(),
        }
    }

    fn apply_setting(&mut self, piece: &Piece, request_bytes: &mut usize) -> Result<()> {
        let state = self.shared.commands.state();
        let parsed = syntax::parse(piece, &self.variables, &state.catalog.types)?;
        count_text(request_bytes, &parsed.text)?;
        match parsed.statement {
            Statement::Set { key, value } => self.set_property(&key, value.as_deref()),
            Statement::Define { name, value } => self.define(&name, value.as_deref()),
            _ => Err(Error::statement(
                "only SET and DEFINE can precede a query; send the other statements separately",
            )),
        }
    }

    async fn start_query(&self, piece: &Piece, has_tombstones: bool) -> Result<Rows> {
        // A pull query on a known source does not wait for the command topic's end.
        let state = self.shared.commands.state();
        if let Ok(parsed) = syntax::parse(piece, &self.variables, &state.catalog.types)
            && let Statement::Query(query) = &parsed.statement
            && query.emit.is_none()
            && let Ok(Some(plan)) = self.pull_plan(&state, query).await
        {
            return self.pull(plan, query).await;
        }
        let state = self.shared.commands.recent().await;
        let types = &state.catalog.types;
        let Parsed { statement, text } = syntax::parse(piece, &self.variables, types)?;
        let origin = Origin { text: &text, position: piece.position, types };
        match &statement {
            Statement::Query(query) if query.emit.is_some() => {
                self.push(&state, query, origin, has_tombstones).await
            }
            Statement::Query(query) => match self.pull_plan(&state, query).await? {
                Some(plan) => self.pull(plan, query).await,
                None => self.ad_hoc(&state, origin).await,
            },
            Statement::Print { topic, from_beginning, interval, limit } => {
                self.print(topic, *from_beginning, *interval, *limit, origin).await
            }
            other if is_query(other) => self.ad_hoc(&state, origin).await,
            _ => Err(Error::statement(
                "only SELECT and PRINT return rows; send other statements to /ksql",
            )),
        }
    }

    async fn push(
        &self,
        state: &State,
        query: &Query,
        origin: Origin<'_>,
        has_tombstones: bool,
    ) -> Result<Rows> {
        let slot = self.shared.transients.admit(QueryKind::Push)?;
        let inputs = self.inputs(state, query).await?;
        let topology = self.planner().plan(query, &inputs.catalog, Purpose::Push)?;
        let grant = self.access.grant(Needs { reads: inputs.topics(), writes: None }).await?;
        let id = format!("transient_{}_{}", id_part(&query.from.source.text), random_id());
        let result = topology.result.clone();
        let request = PushQuery {
            id: id.clone(),
            topology,
            settings: self.properties().query_settings(),
            owner: Arc::new(grant.clone()),
            // The runtime would also count the tombstones that the client does not receive.
            limit: None,
        };
        let events = self.shared.options.runtime.push(request).await?;
        *self.errors.lock() = events.errors();
        let sources = relations(query).map(|name| name.text.clone()).collect();
        let statistics = events.statistics.clone();
        let listing = Some(Transient { statistics, ..self.listing(&id, origin, sources) });
        let supervision = Supervision { slot, grant, listing, limit: query.limit };
        let batches = result_rows(events, &result, has_tombstones);
        let batches = self.shared.transients.supervise(batches, supervision);
        Ok(Rows { id, kind: QueryKind::Push, columns: result.values, keys: Vec::new(), batches })
    }

    async fn pull(&self, plan: PullPlan, query: &Query) -> Result<Rows> {
        let PullPlan { source, keys, window_start_ms, window_end_ms, topology, limit } = plan;
        let is_table = source.kind == SourceKind::Table;
        let is_range = matches!((&query.filter, &source.keys[..]), (Some(condition), [key]) if planner::is_key_range(condition, &key.name));
        let is_scan = keys.is_none() && is_table && !is_range;
        if is_scan && !self.properties().allows_table_scans() {
            return Err(Error::statement(format!(
                "the query scans table {}, but ksql.query.pull.table.scan.enabled is false; compare \
                 every key column with = in the WHERE clause",
                source.name
            )));
        }
        let slot = self.shared.transients.admit(QueryKind::Pull)?;
        let needs = Needs { reads: vec![source.topic.clone()], writes: None };
        let grant = self.access.grant(needs).await?;
        let (id, result) = (format!("query_{}", random_id()), topology.result.clone());
        let owner = Arc::new(grant.clone());
        let request = PullQuery {
            id: id.clone(),
            source,
            keys,
            window_start_ms,
            window_end_ms,
            topology,
            owner,
            limit,
        };
        let events = self.shared.options.runtime.pull(request).await?;
        *self.errors.lock() = events.errors();
        let supervision = Supervision { slot, grant, listing: None, limit };
        let batches = result_rows(events, &result, false);
        let batches = self.shared.transients.supervise(batches, supervision);
        let mut keys = Vec::from_iter(result.keys.into_iter().map(|column| column.name));
        if self.properties().semantics().matches_ksqldb {
            keys.retain(|_| is_table);
            let bounds = result.window.filter(|_| is_table).map(|_| ["WINDOWSTART", "WINDOWEND"]);
            keys.extend(bounds.into_iter().flatten().map(str::to_owned));
        }
        Ok(Rows { id, kind: QueryKind::Pull, columns: result.values, keys, batches })
    }
}

/// Where a tombstone's column gets its value.
#[derive(Clone, Copy)]
enum Remainder {
    Key(usize),
    WindowStart,
    WindowEnd,
    Null,
}

fn result_rows(events: Events, result: &ResultShape, has_tombstones: bool) -> RowBatches {
    let remainder = |name: &str| match (result.keys.iter().position(|it| it.name == name), name) {
        (Some(index), _) => Remainder::Key(index),
        (None, "WINDOWSTART") => Remainder::WindowStart,
        (None, "WINDOWEND") => Remainder::WindowEnd,
        (None, _) => Remainder::Null,
    };
    let remainders = (has_tombstones && result.kind == SourceKind::Table)
        .then(|| Vec::from_iter(result.values.iter().map(|column| remainder(&column.name))));
    let convert = move |mut event: Event| {
        if let Some(values) = event.row.take() {
            return Some(ResultRow { values, is_tombstone: false });
        }
        let value = |remainder: &Remainder| match (*remainder, event.window) {
            (Remainder::Key(index), _) => event.key.get(index).cloned().unwrap_or_default(),
            (Remainder::WindowStart, Some(window)) => Value::Bigint(window.start_ms),
            (Remainder::WindowEnd, Some(window)) => Value::Bigint(window.end_ms),
            _ => Value::Null,
        };
        Some(ResultRow {
            values: remainders.as_ref()?.iter().map(value).collect(),
            is_tombstone: true,
        })
    };
    events.map_ok(move |events| events.into_iter().filter_map(&convert).collect()).boxed()
}
