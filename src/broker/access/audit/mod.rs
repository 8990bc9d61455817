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

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, time::Duration};

    use ottla_core::base::{NodeId, TokioClock, log_targets::AUDIT_TARGET};
    use ottla_logging::CapturedLogs;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::{entry::SUPPRESSED, *};

    fn configured(settings: &[(&str, &str)]) -> Audit {
        let file: BTreeMap<String, String> =
            settings.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let audit = Audit::default();
        let layers = BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS };
        audit.configure(layers, TokioClock::starting_at(1_769_860_800_250));
        audit
    }

    fn event(kind: Kind, succeeded: bool, user: &str, port: u16) -> Event {
        Event {
            kind,
            succeeded,
            principal: Some(Principal::user(user)),
            address: ([10, 0, 0, 1], port).into(),
            listener: "SASL_SSL".into(),
            action: "PLAIN".to_owned(),
            resource: String::new(),
            detail: String::new(),
        }
    }

    fn to_json(record: &Record) -> Value {
        serde_json::from_slice(&record.to_json(NodeId(2), "id")).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_has_the_documented_fields() {
        let audit = configured(&[("listeners", "SASL_SSL://h:1")]);
        audit.set_has_writer(true);
        audit.record(event(Kind::Login, true, "alice", 7));
        let expected = json!({
            "version": 1, "id": "id", "time": "2026-01-31T12:00:00.250Z", "node": 2, "kind": "login",
            "outcome": "success", "principal": "User:alice", "address": "10.0.0.1", "port": 7,
            "listener": "SASL_SSL", "action": "PLAIN", "count": 1,
        });
        assert_eq!(to_json(&audit.take(false)[0]), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_failed_logins_are_one_line_and_a_count_under_any_settings() {
        let logs = CapturedLogs::warnings_of(AUDIT_TARGET);
        let audit = configured(&[
            ("ottla.audit.destination", "none"),
            ("ottla.audit.excluded.principals", "User:alice"),
        ]);
        (0..50).for_each(|port| audit.record(event(Kind::Login, false, "alice", port)));
        audit.record(event(Kind::Denial, false, "bob", 1));
        assert_eq!(logs.text().lines().count(), 1, "{}", logs.text());
        assert!(logs.text().contains("a login failed") && logs.text().contains("User:alice"));

        assert_eq!(audit.next_deadline(), Some(Instant::now() + WINDOW));
        tokio::time::advance(WINDOW).await;
        let counts: Vec<_> = audit.take(false).iter().map(|one| (one.count, one.port)).collect();
        assert_eq!(counts, [(49, None)]);
        assert_eq!(audit.next_deadline(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_changes_cannot_hide_a_change_to_the_acls() {
        let settings =
            [("ottla.audit.destination", "log"), ("ottla.audit.max.changes.per.second", "1")];
        let audit = configured(&settings);
        audit.set_has_writer(true);
        let logs = CapturedLogs::of(AUDIT_TARGET, tracing::Level::INFO);
        for action in ["OffsetDelete"; 100].into_iter().chain(["DeleteAcls"]) {
            audit
                .record(Event { action: action.to_owned(), ..event(Kind::Change, true, "eve", 1) });
        }
        assert!(logs.text().contains("DeleteAcls") && !logs.text().contains("OffsetDelete"));
    }

    #[tokio::test(start_paused = true)]
    async fn by_default_every_applied_change_is_queued_or_logged() {
        let audit = configured(&[("ottla.audit.destination", "log")]);
        audit.set_has_writer(true);
        let logs = CapturedLogs::of(AUDIT_TARGET, tracing::Level::INFO);
        let change = event(Kind::Change, true, "eve", 1);
        (0..12_000).for_each(|_| audit.record(change.clone()));
        assert_eq!((audit.take(false).len(), logs.text().lines().count()), (12_000, 0));

        // These exceed the queue of a stalled writer.
        let (large, count) = (
            Event { detail: "x".repeat(DETAIL_MAX_BYTES), ..change },
            (16 << 20) / DETAIL_MAX_BYTES,
        );
        (0..count).for_each(|_| audit.record(large.clone()));
        let (queued, logged) = (audit.take(false).len(), logs.text().lines().count());
        assert!(logged > 0 && queued + logged == count, "{queued} queued, {logged} logged");
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_displaces_no_other_class_and_the_limit_recovers() {
        let audit = configured(&[
            ("ottla.audit.destination", "log"),
            ("ottla.audit.max.events.per.second", "2"),
        ]);
        audit.set_has_writer(true);
        let flood = || {
            for number in 0..1_000 {
                for kind in Kind::ALL {
                    audit.record(event(kind, false, &number.to_string(), 1));
                }
            }
        };
        flood();
        audit.record(event(Kind::Login, true, "admin", 1));
        (0..100).for_each(|_| audit.record(event(Kind::Change, true, "admin", 1)));
        let records = audit.take(false);
        let of_admin = records.iter().filter(|one| one.entry.principal == "User:admin").count();
        assert_eq!((records.len(), of_admin), (4 * 20 + 101, 101));

        tokio::time::advance(Duration::from_secs(3)).await;
        flood();
        assert_eq!(audit.take(false).len(), 4 * 6);
        let records = audit.take(true);
        let suppressed = records.iter().filter(|one| one.entry.action == SUPPRESSED);
        assert_eq!(suppressed.map(|one| one.count).collect::<Vec<_>>(), [980 + 974; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_queue_is_bounded_while_the_writer_is_stalled() {
        let audit = configured(&[
            ("ottla.audit.destination", "log"),
            ("ottla.audit.max.events.per.second", "1000000"),
        ]);
        audit.set_has_writer(true);
        for number in 0..1_000 {
            let denial = event(Kind::Denial, false, &number.to_string(), 1);
            audit.record(Event { detail: "x".repeat(100_000), ..denial });
        }
        let records = audit.take(true);
        assert!(records.iter().map(|one| one.entry.detail.capacity()).sum::<usize>() <= 1 << 20);
        assert_eq!(records.iter().map(|one| one.count).sum::<u64>(), 1_000);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_text_stays_within_one_bounded_field(text in "(?s)[\n\r\"\\\\\u{1b}=a é\u{1f600}]{0,400}") {
            let logs = CapturedLogs::warnings_of(AUDIT_TARGET);
            let entry = Entry { principal: text.clone(), ..Entry::new(Kind::Denial, Outcome::Failure, "Fetch") };
            let entry = Arc::new(entry.truncated());
            let record = Record { entry, port: None, time_ms: 0, count: 1 };
            record.log();
            let line = logs.text();
            prop_assert!(!line.trim_end_matches('\n').contains(char::is_control), "{line}");
            let json = to_json(&record);
            let stored = json["principal"].as_str().unwrap_or_default();
            prop_assert!(stored.len() <= 512);
            prop_assert!(stored == text || text.starts_with(stored.strip_suffix('…').unwrap()));
        }

        #[test]
        fn every_event_is_counted_exactly_once(
            steps in prop::collection::vec((0..3usize, any::<bool>(), 0..30u8, 0..400u64, any::<bool>()), 0..300),
        ) {
            let (mut buffer, mut instant, mut counted) = (Buffer::default(), Instant::now(), 0);
            let count = |records: Vec<Record>| records.iter().map(|one| one.count).sum::<u64>();
            for (kind, succeeded, action, elapsed_ms, is_taken) in steps.iter().copied() {
                instant += Duration::from_millis(elapsed_ms);
                let outcome = if succeeded { Outcome::Success } else { Outcome::Failure };
                let entry = Entry::new(Kind::ALL[kind], outcome, action.to_string());
                buffer.push(entry, None, Some(0.3), Now { instant, wall_ms: 0 });
                if is_taken {
                    counted += count(buffer.take(instant, 0));
                }
            }
            counted += count(buffer.take(instant + WINDOW, 0));
            prop_assert_eq!(counted, steps.len() as u64);
            prop_assert_eq!(buffer.next_deadline(), None);
        }
    }
}
