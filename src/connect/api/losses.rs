//! Problems about lost data, which are stored until a user dismisses them. No I/O.
//!
//! Invariants: the runtime stores a loss before it commits an offset that passes it. Only a user, or
//! the plugin that has repaired the loss, removes it.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;
use ottla_core::base::shell_word;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::Result;

/// A connector's further losses share one problem.
const MAX_LOSSES: usize = 200;
const OVERFLOW_KEY: &str = "overflow";
const MAX_MESSAGE_BYTES: usize = 4 << 10;

/// A stored format, in the status topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Loss {
    /// The task that reported it first.
    pub task: u32,
    message: String,
    /// The last message that differed from the first.
    latest: Option<String>,
    /// When it was first stored. Release 0.5.0 stored no time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<i64>,
    pub is_dismissed: bool,
    /// The digests of the gaps at which a task has stopped. A dismissal accepts only these.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    gaps: BTreeSet<String>,
}

/// The gaps of one topic or table, at which a task stops until a user accepts their loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gaps {
    pub message: String,
    /// The [`loss_id`] of what identifies each gap.
    pub digests: BTreeSet<String>,
}

/// The losses of one connector, by [`loss_id`].
pub type Losses = BTreeMap<String, Loss>;

/// What users call the problem with this key. The key may contain a secret, or a shell's syntax.
pub fn loss_id(key: &str) -> String {
    digest(&SHA256, key.as_bytes()).as_ref()[..5].iter().map(|it| format!("{it:02x}")).collect()
}

impl Loss {
    /// `None` if it is dismissed.
    pub fn text(&self) -> Option<String> {
        let sentence = |text: &str| format!("{}.", text.trim_end_matches('.'));
        let latest = self.latest.as_deref().map(|it| format!(" Most recently: {}", sentence(it)));
        (!self.is_dismissed).then(|| sentence(&self.message) + &latest.unwrap_or_default())
    }

    /// The [`text`](Self::text), and the command that dismisses it.
    pub fn advice(&self, connector: &str, id: &str) -> Option<String> {
        let (text, name) = (self.text()?, shell_word(connector));
        let purpose =
            if self.stops_task() { "accept the loss and continue" } else { "dismiss this" };
        Some(format!("{text} To {purpose}, run: ottla connect problems {name} --dismiss {id}"))
    }

    pub fn stops_task(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Whether a user has accepted all of `gaps`.
    pub fn accepts(&self, gaps: &Gaps) -> bool {
        self.is_dismissed && gaps.digests.is_subset(&self.gaps)
    }

    /// Returns whether the store must keep the loss, for a task that can meet it again.
    pub fn dismiss(&mut self) -> bool {
        self.is_dismissed = true;
        self.stops_task()
    }
}

/// What a connector last saw of a topic. A stored format, in the status topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownTopic {
    /// The IDs of the cluster and the topic, as in the metadata of the group's offsets.
    pub stamp: String,
    /// Whether it has had another ID.
    pub is_recreated: bool,
    pub is_deleted: bool,
    /// That of partition 0, rounded down so that few elections change it.
    pub leader_epoch: Option<i32>,
    /// Whether a source writes to it. Like that source's offsets, it then outlasts the connector.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_output: bool,
}

/// By name.
pub type KnownTopics = BTreeMap<String, KnownTopic>;
/// `None` forgets a topic.
pub type TopicChanges = BTreeMap<String, Option<KnownTopic>>;

/// Where the losses of one task's connector are stored, and the topics whose deletion would be one.
pub trait LossStore: Send + Sync {
    /// As this worker last read them. It must not block.
    fn losses(&self) -> Losses;

    /// Returns once the changes are durable, and [`losses`](Self::losses) includes them.
    fn store<'a>(&'a self, changes: &'a LossChanges) -> BoxFuture<'a, Result<()>>;

    /// Includes every change that is durable.
    fn known_topics(&self) -> BoxFuture<'_, Result<KnownTopics>>;

    /// Returns once the changes are durable.
    fn store_topics<'a>(&'a self, changes: &'a TopicChanges) -> BoxFuture<'a, Result<()>>;
}

/// What plugins have reported, and the store lacks. Applying it twice equals applying it once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LossChanges {
    /// The IDs of losses that are repaired.
    pub resolved: BTreeSet<String>,
    /// The first and the last message, by key.
    pub raised: BTreeMap<String, [String; 2]>,
    /// By key.
    pub gaps: BTreeMap<String, Gaps>,
}

impl LossChanges {
    pub fn raise(&mut self, key: &str, message: String) {
        let fits = self.raised.len() < MAX_LOSSES || self.raised.contains_key(key);
        let key = if fits { key } else { OVERFLOW_KEY };
        match self.raised.get_mut(key) {
            Some([first, _]) if *first == message => {}
            Some([_, last]) => *last = message,
            None => drop(self.raised.insert(key.to_owned(), [message.clone(), message])),
        }
    }

    pub fn resolve(&mut self, id: String) {
        self.raised.retain(|key, _| loss_id(key) != id);
        self.gaps.retain(|key, _| loss_id(key) != id);
        self.resolved.insert(id);
    }

    /// Adds later changes, without their secrets.
    pub fn append(&mut self, later: Self, redact: impl Fn(&str) -> String) {
        later.resolved.into_iter().for_each(|id| self.resolve(id));
        for (key, messages) in later.raised {
            messages.iter().for_each(|message| self.raise(&key, redact(message)));
        }
        for (key, gaps) in later.gaps {
            self.gaps.insert(key, Gaps { message: redact(&gaps.message), ..gaps });
        }
    }

    pub fn apply(&self, losses: &mut Losses, task: u32, now_ms: i64) {
        losses.retain(|id, _| !self.resolved.contains(id));
        let blank = Loss { task, time_ms: Some(now_ms), ..Loss::default() };
        for (key, messages) in &self.raised {
            messages.iter().for_each(|message| add(losses, key, message, &blank));
        }
        for (key, gaps) in &self.gaps {
            add_gaps(losses.entry(loss_id(key)).or_default(), gaps, &blank);
        }
    }
}

/// Gaps never share the overflow's problem, because each needs an acceptance of its own.
fn add_gaps(loss: &mut Loss, gaps: &Gaps, blank: &Loss) {
    if loss.accepts(gaps) {
        return;
    }
    let message = limited(&gaps.message).to_owned();
    if loss.is_dismissed || !loss.stops_task() {
        *loss = Loss { message, ..blank.clone() };
    } else if loss.gaps.is_subset(&gaps.digests) {
        (loss.message, loss.latest) = (message, None);
    } else if loss.message != message {
        loss.latest = Some(message);
    }
    loss.gaps.extend(gaps.digests.iter().cloned());
}

fn limited(message: &str) -> &str {
    &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)]
}

fn add(losses: &mut Losses, key: &str, message: &str, blank: &Loss) {
    let id = loss_id(key);
    let is_full = || losses.values().filter(|loss| !loss.stops_task()).count() >= MAX_LOSSES;
    if !losses.contains_key(&id) && key != OVERFLOW_KEY && is_full() {
        let message = format!("beyond {MAX_LOSSES} problems, the rest share this one: {message}");
        return add(losses, OVERFLOW_KEY, &message, blank);
    }
    let message = limited(message);
    let new = || Loss { message: message.to_owned(), ..blank.clone() };
    let loss = losses.entry(id).or_insert_with(new);
    if loss.is_dismissed {
        *loss = new();
    }
    if loss.message != message {
        loss.latest = Some(message.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Report;

    /// Stores what the report has, passes it the dismissals, and returns what users see.
    fn sync(report: &Report, losses: &mut Losses) -> Vec<String> {
        report.take_loss_changes().apply(losses, 0, 0);
        report.offer_losses(losses);
        losses.values().filter_map(Loss::text).collect()
    }

    #[test]
    fn a_loss_keeps_its_first_and_its_last_message_until_it_is_resolved() {
        let (report, mut losses) = (Report::default(), Losses::new());
        for messages in [&["a.", "b"][..], &["c", "a."]] {
            messages.iter().for_each(|it| report.set_past_problem("key", (*it).to_owned()));
            sync(&report, &mut losses);
        }
        assert_eq!(sync(&Report::default(), &mut losses), ["a. Most recently: c."]);
        report.resolve_past_problem("key");
        report.set_past_problem("key", "d".into());
        assert_eq!(sync(&report, &mut losses), ["d."]);
        report.resolve_past_problem("key");
        assert_eq!(sync(&report, &mut losses), [""; 0]);
    }

    #[test]
    fn a_dismissal_accepts_only_the_gaps_that_it_showed() {
        let (report, mut losses) = (Report::default(), Losses::new());
        let pass = |gaps: &[&str]| report.stop_at_gaps("t", gaps, gaps.join(" ")).is_ok();
        assert!(pass(&[]) && !pass(&["a", "b"]));
        assert_eq!(sync(&report, &mut losses), ["a b."]);
        assert!(!pass(&["a"]));
        losses.retain(|_, loss| loss.dismiss());
        // The task may report the gap once more before it has read the dismissal.
        assert_eq!(sync(&report, &mut losses), [""; 0]);
        assert!(pass(&["a", "b"]) && pass(&["b"]) && !pass(&["b", "c"]));
        assert_eq!(sync(&report, &mut losses), ["b c."]);
        assert!(!pass(&["b"]));
        report.resolve_past_problem("t");
        assert_eq!(sync(&report, &mut losses), [""; 0]);
    }

    #[test]
    fn the_number_and_the_size_of_losses_are_bounded() {
        let (report, mut losses) = (Report::default(), Losses::new());
        for number in 0..3 * MAX_LOSSES {
            report.set_past_problem(&number.to_string(), format!("{number} {}", "é".repeat(4000)));
            if number == 2 * MAX_LOSSES {
                assert_eq!(report.problems().len(), MAX_LOSSES + 1);
                sync(&report, &mut losses);
            }
        }
        assert_eq!(sync(&report, &mut losses).len(), MAX_LOSSES + 1);
        assert!(losses.values().all(|loss| loss.message.len() <= MAX_MESSAGE_BYTES));
        assert!(losses[&loss_id(OVERFLOW_KEY)].text().unwrap().contains("share this one: 599"));
    }
}
