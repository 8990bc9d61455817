//! The audit log: logins, denials, admin changes and masked reads.
//!
//! [`Audit`] filters events and queues them in a bounded, rate-limited buffer. The node's writer task
//! (`tasks::audit`) moves them to the log or the audit topic. While no writer runs, they are logged
//! immediately, so the handle works before the node starts and after it stops.
//!
//! Invariants:
//! - Recording never waits for the writer.
//! - A failed login is logged under every setting, and no other module logs it.
//! - An applied change is queued or logged, unless the operator has set a rate limit for those.
//! - No event contains a secret. Callers guarantee this.

mod buffer;
mod entry;
#[cfg(test)]
mod tests;

use std::{net::SocketAddr, sync::Arc};

use metrics::{Counter, counter, describe_counter};
use ottla_core::{
    base::{Clock, SystemClock},
    config::{AuditConfig, AuditDestination, BrokerLayers},
    security::Principal,
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use self::buffer::{Admission, Buffer, Now, WINDOW};
pub use self::entry::{
    DETAIL_MAX_BYTES, Entry, Outcome, Record, denial_detail, quoted, resource_name, truncate,
    via_item,
};

/// The category of an [`Event`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Login,
    Denial,
    Change,
    /// A fetch that only the masked right allowed.
    Masked,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Login, Self::Denial, Self::Change, Self::Masked];

    const fn name(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::Denial => "denial",
            Self::Change => "change",
            Self::Masked => "masked",
        }
    }
}

/// Something that a client did or attempted. No field may contain a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub kind: Kind,
    pub succeeded: bool,
    /// For a failed login, the identity that the client claimed, if it is known.
    pub principal: Option<Principal>,
    pub address: SocketAddr,
    pub listener: Arc<str>,
    /// The mechanism of a login, or the API of a request.
    pub action: String,
    /// Empty for a login.
    pub resource: String,
    /// The cause of a failure, or what changed.
    pub detail: String,
}

/// Records events without blocking. Cheap to clone.
///
/// Until it is configured, it logs every kind of event under the default rate limits.
#[derive(Debug, Clone, Default)]
pub struct Audit(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    recorded: Notify,
}

struct State {
    config: AuditConfig,
    /// The destination if the settings name none.
    default_destination: AuditDestination,
    clock: Arc<dyn Clock>,
    /// The counters of all events and of suppressed events, by kind.
    counters: [(Counter, Counter); Kind::ALL.len()],
    buffer: Buffer,
    has_writer: bool,
}

impl Default for State {
    fn default() -> Self {
        Self {
            config: AuditConfig::resolve(BrokerLayers::DEFAULTS),
            default_destination: AuditDestination::Log,
            clock: Arc::new(SystemClock),
            counters: Kind::ALL.map(|_| (Counter::noop(), Counter::noop())),
            buffer: Buffer::default(),
            has_writer: false,
        }
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("config", &self.config).finish_non_exhaustive()
    }
}

impl State {
    fn destination_of(&self, kind: Kind) -> AuditDestination {
        if self.config.kinds.iter().any(|name| name == kind.name()) {
            self.config.destination.unwrap_or(self.default_destination)
        } else {
            AuditDestination::None
        }
    }

    fn wants(&self, kind: Kind, principal: &str) -> bool {
        self.destination_of(kind) != AuditDestination::None && !self.config.excludes(principal)
    }
}

impl Audit {
    /// Applies the settings in the node's file. The metrics use the current recorder.
    pub fn configure(&self, file: BrokerLayers<'_>, clock: Arc<dyn Clock>) {
        const EVENTS: &str = "ottla_audit_events_total";
        const SUPPRESSED: &str = "ottla_audit_suppressed_events_total";
        describe_counter!(EVENTS, "Audit events, including folded and suppressed ones.");
        describe_counter!(SUPPRESSED, "Audit events that exceeded a limit and were only counted.");
        let counters = Kind::ALL.map(|kind| {
            (counter!(EVENTS, "kind" => kind.name()), counter!(SUPPRESSED, "kind" => kind.name()))
        });
        let is_on = AuditConfig::is_on_by_default(file);
        let mut state = self.0.state.lock();
        state.config = AuditConfig::resolve(file);
        state.default_destination =
            if is_on { AuditDestination::Log } else { AuditDestination::None };
        (state.clock, state.counters) = (clock, counters);
    }

    /// Makes the log the default destination, because the node has become secured.
    pub fn enable_by_default(&self) {
        self.0.state.lock().default_destination = AuditDestination::Log;
    }

    /// Where the events of a kind are written.
    pub fn destination_of(&self, kind: Kind) -> AuditDestination {
        self.0.state.lock().destination_of(kind)
    }

    /// Whether events are written to the audit topic.
    pub fn uses_topic(&self) -> bool {
        self.0.state.lock().config.destination == Some(AuditDestination::Topic)
    }

    /// Whether an event would be recorded. Use it to avoid building one that would not.
    pub fn wants(&self, kind: Kind, principal: &str) -> bool {
        self.0.state.lock().wants(kind, principal)
    }

    pub fn record(&self, event: Event) {
        let outcome = if event.succeeded { Outcome::Success } else { Outcome::Failure };
        self.record_as(event, outcome);
    }

    /// Like [`Self::record`], with `outcome` in place of the event's.
    pub fn record_as(&self, event: Event, outcome: Outcome) {
        let Event { kind, principal, address, listener, action, resource, detail, .. } = event;
        let entry = Entry {
            principal: truncate(principal.as_ref().map_or("", Principal::as_str)).into(),
            address: Some(address.ip().to_canonical()),
            listener: listener.to_string(),
            resource,
            detail,
            ..Entry::new(kind, outcome, action)
        };
        self.record_entry(entry, Some(address.port()));
    }

    /// Like [`Self::record`], for a caller that also has a client ID or an error code.
    pub fn record_entry(&self, entry: Entry, port: Option<u16>) {
        let entry = entry.truncated();
        let mut state = self.0.state.lock();
        // Anyone can claim an excluded name in a login that fails.
        if !entry.is_failed_login() && !state.wants(entry.kind, &entry.principal) {
            return;
        }
        let per_second = if entry.is_applied_change() {
            state.config.max_changes_per_second
        } else {
            Some(state.config.max_events_per_second)
        };
        let (kind, now) =
            (entry.kind, Now { instant: Instant::now(), wall_ms: state.clock.wall_ms() });
        // A request that is padded with harmless changes must not hide a privileged one.
        let required =
            (per_second.is_none() || entry.is_privileged_change()).then(|| entry.clone());
        let admission = state.buffer.push(entry, port, per_second.map(f64::from), now);
        let (events, suppressed) = &state.counters[kind as usize];
        events.increment(1);
        suppressed.increment((admission == Admission::Suppressed).into());
        let has_writer = state.has_writer;
        drop(state);
        if let Some(entry) = required.filter(|_| admission == Admission::Suppressed) {
            Record { entry: Arc::new(entry), port, time_ms: now.wall_ms, count: 1 }.log();
        }
        if !has_writer {
            self.take(false).iter().for_each(Record::log);
        } else if admission != Admission::Folded {
            self.0.recorded.notify_one();
        }
    }
}

/// The writer's side.
impl Audit {
    /// Sets whether a writer takes the queued events.
    pub fn set_has_writer(&self, has_writer: bool) {
        self.0.state.lock().has_writer = has_writer;
    }

    /// Waits until [`Self::take`] or [`Self::next_deadline`] may have a new result. Cancel-safe.
    pub async fn recorded(&self) {
        self.0.recorded.notified().await;
    }

    /// When the next count of repeated or suppressed events is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.state.lock().buffer.next_deadline()
    }

    /// Removes the queued events and the counts that are due, or all counts for a flush.
    pub fn take(&self, is_flush: bool) -> Vec<Record> {
        let mut state = self.0.state.lock();
        let (now, wall_ms) = (Instant::now(), state.clock.wall_ms());
        state.buffer.take(if is_flush { now + WINDOW } else { now }, wall_ms)
    }
}
