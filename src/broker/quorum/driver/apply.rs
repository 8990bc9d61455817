//! The applier: folds committed entries into the image, in order, and publishes it.

use std::{collections::VecDeque, sync::Arc};

use tokio::{sync::mpsc, time::Instant};

use super::{Environment, Fatal, StartError, turn::Event};
use crate::{
    core::{Apply, Committed, Proposed},
    handle::{ProposeDone, ProposeError, Published, Shared, Update},
    identity::Configuration,
    machine::{Loader as _, Machine},
    store::{Applied, Point, Store},
};

/// What the loop sends to the applier.
pub(super) enum ToApply<M> {
    /// A proposer waits for the entry that was appended at this place and time.
    Waiter(Proposed, Instant, ProposeDone),
    /// This node has lost leadership, so the outcome of the waiting proposals is unknown.
    LeadershipLost,
    Apply(Vec<Apply>),
    /// The image of a snapshot, which is installed next if Raft still wants it.
    Received(Received<M>),
}

/// An image as of the entry at `index`.
pub(super) struct Received<M> {
    pub(super) index: u64,
    pub(super) image: Arc<M>,
}

pub(super) struct Applier<M: Machine> {
    pub(super) environment: Environment,
    pub(super) shared: Arc<Shared<M>>,
    pub(super) inbox: mpsc::UnboundedReceiver<ToApply<M>>,
    pub(super) writer: mpsc::Sender<Applied>,
    pub(super) events: mpsc::UnboundedSender<Event>,
    pub(super) configuration: Configuration,
    pub(super) waiters: VecDeque<(Proposed, Instant, ProposeDone)>,
    pub(super) received: Option<Received<M>>,
}

impl<M: Machine> Applier<M> {
    pub(super) async fn run(mut self) {
        while let Some(message) = self.inbox.recv().await {
            match message {
                ToApply::Waiter(place, at, done) => self.waiters.push_back((place, at, done)),
                ToApply::LeadershipLost => {
                    for (.., done) in self.waiters.drain(..) {
                        let _ = done.send(Err(ProposeError::LeadershipLost));
                    }
                }
                ToApply::Received(received) => self.received = Some(received),
                ToApply::Apply(applies) => {
                    if let Err(fatal) = self.apply_all(applies).await {
                        (self.environment.fatal)(fatal);
                        return;
                    }
                }
            }
        }
    }

    async fn apply_all(&mut self, applies: Vec<Apply>) -> Result<(), Fatal> {
        for apply in applies {
            let applied = match apply {
                Apply::Install(point) => {
                    // Nothing for the image writer: the persister has stored the snapshot already.
                    self.install(point);
                    None
                }
                Apply::Entry(entry) => Some(self.fold(entry)?),
            };
            let index = self.shared.published.load().index;
            // Before the image is stored. That is safe because compaction waits for `Stored`, so
            // the log can replay the entry after a crash.
            let _ = self.events.send(Event::Applied(index));
            if let Some(applied) = applied
                && self.writer.send(applied).await.is_err()
            {
                return Ok(()); // The writer has failed, and said so.
            }
        }
        Ok(())
    }

    fn fold(&mut self, entry: Committed) -> Result<Applied, Fatal> {
        let Committed { index, term, data, configuration } = entry;
        // The log has caught up with a snapshot that Raft did not install.
        self.received.take_if(|received| received.index <= index);
        if let Some(configuration) = configuration {
            self.configuration = configuration;
        }
        let mut writes = Vec::new();
        let image = Arc::clone(&self.shared.published.load().image);
        // A leader's first entry or a membership change. The index must still advance, because a
        // read may wait for it.
        if data.is_empty() {
            self.shared.published.store(Arc::new(Published { index, image }));
        } else {
            let (next, delta) = image.apply(index, &data)?;
            writes = next.writes(&delta);
            let (image, delta) = (Arc::new(next), Arc::new(delta));
            // Published before the delta is sent, so that a subscriber that misses the delta finds
            // the change in the image.
            let published = Published { index, image: Arc::clone(&image) };
            self.shared.published.store(Arc::new(published));
            // This fails only if there is no subscriber.
            let _ = self.shared.updates.send(Update::Delta { index, image, delta });
        }
        // After publishing, so that a woken reader or proposer finds the entry in the image.
        self.shared.applied.send_replace(index);
        self.answer(index, Some(term));
        let point = Point { index, term, configuration: self.configuration.clone() };
        Ok(Applied { point, writes })
    }

    fn install(&mut self, point: Point) {
        // `Turn::finish` sends the image on this channel before Raft sees the snapshot's header.
        let received = self.received.take().filter(|received| received.index == point.index);
        let image = received.expect("an image is read before its snapshot is installed").image;
        let index = point.index;
        self.configuration = point.configuration;
        self.shared.published.store(Arc::new(Published { index, image: Arc::clone(&image) }));
        let _ = self.shared.updates.send(Update::Image { index, image });
        self.shared.applied.send_replace(index);
        self.answer(index, None);
    }

    /// Completes the proposals up to `index`. `term` is that entry's, or `None` for a snapshot.
    fn answer(&mut self, index: u64, term: Option<u64>) {
        while let Some((place, at, done)) = self.waiters.pop_front_if(|(p, ..)| p.index <= index) {
            // Only index and term together identify an entry. A snapshot does not show which
            // entries it covers, so their outcome is unknown.
            let is_proposed_entry = place.index == index && Some(place.term) == term;
            if is_proposed_entry && let Some(metrics) = self.shared.metrics.get() {
                metrics.commit_seconds.record(at.elapsed());
            }
            let result =
                if is_proposed_entry { Ok(index) } else { Err(ProposeError::LeadershipLost) };
            let _ = done.send(result);
        }
    }
}

/// How much of a stored image is in memory at a time as it is loaded.
const READ_BYTES: usize = 1 << 20;

pub(crate) fn load_image<M: Machine>(store: &dyn Store) -> Result<M, StartError> {
    let mut reader = store.open_image()?;
    let mut loader = M::Loader::default();
    let mut last = None;
    loop {
        let pairs = reader.read(last.as_deref(), READ_BYTES)?;
        let Some((key, _)) = pairs.last() else { return Ok(loader.finish()?) };
        last = Some(key.clone());
        for (key, value) in &pairs {
            loader.put(key, value)?;
        }
    }
}
