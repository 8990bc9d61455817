//! Problems about lost data, which are stored until a user dismisses them. No I/O.
//!
//! Invariants: the runtime stores a loss before it commits an offset that passes it. Only a user, or
//! the plugin that has repaired the loss, removes it.
//!
//! A plugin may keep a *copy* of a loss with its own state, such as a gap in its offset. It would
//! report the loss again from there, so a dismissal stays in the store until the copy is gone.
//! A missing copy ends its loss only under the config that last had it, because another config may
//! look in another place.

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
pub(crate) struct Loss {
    /// The task that reported it first.
    pub(crate) task: u32,
    message: String,
    /// The last message that differed from the first.
    latest: Option<String>,
    has_copy: bool,
    /// The revision of the connector's config under which the copy was last reported.
    revision: i64,
    pub(crate) is_dismissed: bool,
    /// The digests of the gaps at which a task has stopped. A dismissal accepts only these.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    gaps: BTreeSet<String>,
}

/// The gaps of one topic or table, at which a task stops until a user accepts their loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gaps {
    pub(crate) message: String,
    /// The [`loss_id`] of what identifies each gap.
    pub(crate) digests: BTreeSet<String>,
}

/// The losses of one connector, by [`loss_id`].
pub(crate) type Losses = BTreeMap<String, Loss>;

/// What users call the problem with this key. The key may contain a secret, or a shell's syntax.
pub(crate) fn loss_id(key: &str) -> String {
    digest(&SHA256, key.as_bytes()).as_ref()[..5].iter().map(|it| format!("{it:02x}")).collect()
}

/// The ID of the loss whose copy is this field of an offset.
pub(crate) fn copied_loss_id(field: &str) -> String {
    loss_id(field.strip_prefix("ottla_").unwrap_or(field))
}

impl Loss {
    /// `None` if it is dismissed.
    pub(crate) fn text(&self) -> Option<String> {
        let sentence = |text: &str| format!("{}.", text.trim_end_matches('.'));
        let latest = self.latest.as_deref().map(|it| format!(" Most recently: {}", sentence(it)));
        (!self.is_dismissed).then(|| sentence(&self.message) + &latest.unwrap_or_default())
    }

    /// The [`text`](Self::text), and the command that dismisses it.
    pub(crate) fn advice(&self, connector: &str, id: &str) -> Option<String> {
        let (text, name) = (self.text()?, shell_word(connector));
        let purpose =
            if self.stops_task() { "accept the loss and continue" } else { "dismiss this" };
        Some(format!("{text} To {purpose}, run: ottla connect problems {name} --dismiss {id}"))
    }

    pub(crate) fn stops_task(&self) -> bool {
        !self.gaps.is_empty()
    }

    pub(crate) const fn has_copy(&self) -> bool {
        self.has_copy
    }

    /// Whether a user has accepted all of `gaps`.
    pub(crate) fn accepts(&self, gaps: &Gaps) -> bool {
        self.is_dismissed && gaps.digests.is_subset(&self.gaps)
    }

    /// Returns whether the store must keep the loss, for a task that can meet it again.
    pub(crate) fn dismiss(&mut self) -> bool {
        self.is_dismissed = true;
        self.has_copy || self.stops_task()
    }
}

/// What a connector last saw of a topic. A stored format, in the status topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KnownTopic {
    /// The IDs of the cluster and the topic, as in the metadata of the group's offsets.
    pub(crate) stamp: String,
    /// Whether it has had another ID.
    pub(crate) is_recreated: bool,
    pub(crate) is_deleted: bool,
    /// That of partition 0, rounded down so that few elections change it.
    pub(crate) leader_epoch: Option<i32>,
    /// Whether a source writes to it. Like that source's offsets, it then outlasts the connector.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_output: bool,
}

/// By name.
pub(crate) type KnownTopics = BTreeMap<String, KnownTopic>;
/// `None` forgets a topic.
pub(crate) type TopicChanges = BTreeMap<String, Option<KnownTopic>>;

/// Where the losses of one task's connector are stored, and the topics whose deletion would be one.
pub(crate) trait LossStore: Send + Sync {
    /// The revision of the config that the task runs with.
    fn revision(&self) -> i64;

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
pub(crate) struct LossChanges {
    /// The IDs of losses that are repaired, or whose dismissal has reached their copy.
    pub(crate) resolved: BTreeSet<String>,
    /// The first and the last message, by key.
    pub(crate) raised: BTreeMap<String, [String; 2]>,
    /// By key.
    pub(crate) gaps: BTreeMap<String, Gaps>,
    /// The message of every loss that has a copy, by key.
    pub(crate) copies: Option<BTreeMap<String, String>>,
}

impl LossChanges {
    pub(crate) fn raise(&mut self, key: &str, message: String) {
        let fits = self.raised.len() < MAX_LOSSES || self.raised.contains_key(key);
        let key = if fits { key } else { OVERFLOW_KEY };
        match self.raised.get_mut(key) {
            Some([first, _]) if *first == message => {}
            Some([_, last]) => *last = message,
            None => drop(self.raised.insert(key.to_owned(), [message.clone(), message])),
        }
    }

    pub(crate) fn resolve(&mut self, id: String) {
        self.raised.retain(|key, _| loss_id(key) != id);
        self.gaps.retain(|key, _| loss_id(key) != id);
        self.resolved.insert(id);
    }

    /// Adds later changes, without their secrets.
    pub(crate) fn append(&mut self, later: Self, redact: impl Fn(&str) -> String) {
        later.resolved.into_iter().for_each(|id| self.resolve(id));
        for (key, messages) in later.raised {
            messages.iter().for_each(|message| self.raise(&key, redact(message)));
        }
        for (key, gaps) in later.gaps {
            self.gaps.insert(key, Gaps { message: redact(&gaps.message), ..gaps });
        }
        if let Some(copies) = later.copies {
            self.copies = Some(copies.into_iter().map(|(key, it)| (key, redact(&it))).collect());
        }
    }

    /// `revision` is that of the config under which the plugin has found its copies.
    pub(crate) fn apply(&self, losses: &mut Losses, task: u32, revision: i64) {
        losses.retain(|id, _| !self.resolved.contains(id));
        if let Some(copies) = &self.copies {
            copies.iter().for_each(|(key, message)| add(losses, key, message, task, true));
            let ids = BTreeSet::from_iter(copies.keys().map(|key| loss_id(key)));
            losses.retain(|id, loss| {
                if ids.contains(id) {
                    loss.revision = revision;
                    return true;
                }
                let had_copy = std::mem::take(&mut loss.has_copy);
                !had_copy || loss.revision != revision && !loss.is_dismissed
            });
        }
        for (key, messages) in &self.raised {
            messages.iter().for_each(|message| add(losses, key, message, task, false));
        }
        for (key, gaps) in &self.gaps {
            add_gaps(losses.entry(loss_id(key)).or_default(), gaps, task);
        }
    }
}

/// Gaps never share the overflow's problem, because each needs an acceptance of its own.
fn add_gaps(loss: &mut Loss, gaps: &Gaps, task: u32) {
    if loss.accepts(gaps) {
        return;
    }
    let message = limited(&gaps.message).to_owned();
    if loss.is_dismissed || !loss.stops_task() || loss.gaps.is_subset(&gaps.digests) {
        *loss = Loss { task, message, ..Loss::default() };
    } else if loss.message != message {
        loss.latest = Some(message);
    }
    loss.gaps.extend(gaps.digests.iter().cloned());
}

fn limited(message: &str) -> &str {
    &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)]
}

fn add(losses: &mut Losses, key: &str, message: &str, task: u32, has_copy: bool) {
    let id = loss_id(key);
    let is_full = || losses.values().filter(|loss| !loss.stops_task()).count() >= MAX_LOSSES;
    if !losses.contains_key(&id) && key != OVERFLOW_KEY && is_full() {
        let message = format!("beyond {MAX_LOSSES} problems, the rest share this one: {message}");
        return add(losses, OVERFLOW_KEY, &message, task, false);
    }
    let message = limited(message);
    let new = || Loss { task, message: message.to_owned(), has_copy, ..Loss::default() };
    let loss = losses.entry(id).or_insert_with(new);
    if loss.is_dismissed && !has_copy {
        *loss = new();
    }
    loss.has_copy |= has_copy;
    if loss.message != message {
        loss.latest = Some(message.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Report;

    /// Stores what the report has, passes it the dismissals, and returns what users see.
    fn sync(report: &Report, losses: &mut Losses) -> Vec<String> {
        report.take_loss_changes().apply(losses, 0, 0);
        report.offer_losses(losses);
        losses.values().filter_map(Loss::text).collect()
    }

    fn copies(keys: &[&str]) -> BTreeMap<String, String> {
        keys.iter().map(|key| ((*key).to_owned(), (*key).to_owned())).collect()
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
    fn a_dismissal_waits_for_the_copy_and_does_not_hide_the_next_loss() {
        let (report, mut losses) = (Report::default(), Losses::new());
        report.set_copied_problems(copies(&["a", "b"]));
        sync(&report, &mut losses);
        assert!(losses.get_mut(&loss_id("a")).unwrap().dismiss());

        let restarted = Report::default();
        restarted.set_copied_problems(copies(&["a", "b"]));
        assert_eq!(sync(&restarted, &mut losses), ["b."]);
        assert_eq!(restarted.take_dismissed(), ["a"]);
        // The loss happens again, before the store knows that the copy was gone.
        restarted.set_copied_problems(copies(&["a"]));
        restarted.offer_losses(&losses);
        assert_eq!(restarted.take_dismissed(), [""; 0]);
        assert_eq!(sync(&restarted, &mut losses), ["a."]);
    }

    #[test]
    fn a_loss_outlasts_a_config_that_does_not_find_its_copy() {
        let mut losses = Losses::new();
        let report = |losses: &mut Losses, revision, keys: &[&str]| {
            let copies = Some(copies(keys));
            LossChanges { copies, ..LossChanges::default() }.apply(losses, 0, revision);
            BTreeSet::from_iter(losses.values().filter_map(Loss::text))
                .into_iter()
                .collect::<String>()
        };
        report(&mut losses, 1, &["a", "b", "c"]);
        losses.get_mut(&loss_id("c")).unwrap().dismiss();
        assert_eq!(report(&mut losses, 2, &["b"]), "a.b.");
        // A user removes one copy, and the dismissal does not hide a loss in the new place.
        assert_eq!(report(&mut losses, 2, &["c"]), "a.c.");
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
