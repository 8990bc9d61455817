//! The tasks that wait for the store, so that the loop does not have to.
//!
//! A call that lacks disk space is repeated until it fits. To the loop, that is a slow disk.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;

use super::{Environment, Fatal, turn::Event};
use crate::store::{Applied, Store, Write};

/// Writes that one sync may cover; bounds the size of a batch, not how much may wait.
const WRITES_PER_SYNC: usize = 256;
/// Applied entries that one batch of image writes may cover.
const APPLIED_PER_BATCH: usize = 1024;
const SPACE_RETRY: Duration = Duration::from_millis(250);

/// Makes writes durable, in order; as many per sync as have queued up during the one before.
pub(super) async fn persist(
    environment: Environment,
    mut inbox: mpsc::UnboundedReceiver<Write>,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut writes = Vec::new();
    while inbox.recv_many(&mut writes, WRITES_PER_SYNC).await > 0 {
        let batch = std::mem::take(&mut writes);
        // The core treats a number as covering all earlier writes, so one event is enough.
        let last = batch.last().map_or(0, |write| write.number);
        let persist = move |store: &dyn Store| -> Result<Event, Fatal> {
            store.persist(&batch)?;
            Ok(Event::Persisted(last))
        };
        if !run(&environment, &events, Priority::Normal, persist).await {
            return;
        }
    }
}

/// Stores what was applied, in order; as many entries per batch as have queued up.
pub(super) async fn write_image(
    environment: Environment,
    mut inbox: mpsc::Receiver<Applied>,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut queued = Vec::new();
    while inbox.recv_many(&mut queued, APPLIED_PER_BATCH).await > 0 {
        let merged = Applied::merged(queued.drain(..));
        let index = merged.point.index;
        let apply = move |store: &dyn Store| -> Result<Event, Fatal> {
            store.apply(&merged)?;
            Ok(Event::Stored(index))
        };
        if !run(&environment, &events, Priority::Normal, apply).await {
            return;
        }
    }
}

/// Work with the store. It is called again only after it has lacked disk space.
pub(super) trait Job: FnMut(&dyn Store) -> Result<Event, Fatal> + Send + 'static {}

impl<F: FnMut(&dyn Store) -> Result<Event, Fatal> + Send + 'static> Job for F {}

#[derive(Clone, Copy)]
enum Priority {
    Normal,
    Low,
}

/// Runs a job and hands its result to the loop.
pub(super) fn job(environment: &Environment, events: &mpsc::UnboundedSender<Event>, job: impl Job) {
    let (environment, events) = (environment.clone(), events.clone());
    tokio::spawn(async move { run(&environment, &events, Priority::Normal, job).await });
}

/// As [`job`], for one that gives way to whatever else this node and its neighbours do.
pub(super) fn job_aside(
    environment: &Environment,
    events: &mpsc::UnboundedSender<Event>,
    job: impl Job,
) {
    let (environment, events) = (environment.clone(), events.clone());
    tokio::spawn(async move { run(&environment, &events, Priority::Low, job).await });
}

/// Returns false if the job has failed, or the quorum has stopped.
async fn run(
    environment: &Environment,
    events: &mpsc::UnboundedSender<Event>,
    priority: Priority,
    mut job: impl Job,
) -> bool {
    let mut is_logged = false;
    loop {
        let store = Arc::clone(&environment.store);
        // The pool needs to own the job, so the attempt returns it for a retry.
        let attempt = move || (job(&*store), job);
        let attempted = match priority {
            Priority::Normal => environment.blocking.run(attempt).await,
            Priority::Low => environment.blocking.run_aside(attempt).await,
        };
        let Ok((result, returned)) = attempted else { return false };
        job = returned;
        match result {
            Ok(event) => {
                drop(events.send(event));
                return true;
            }
            Err(Fatal::Store(error)) if error.is_no_space() => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(
                        "the metadata store waits for disk space, so this node takes no part in \
                         metadata changes; free space or inodes on its volume"
                    );
                }
            }
            // Never retried: after a failed sync, a second one can succeed without the data.
            Err(fatal) => {
                (environment.fatal)(fatal);
                return false;
            }
        }
        tokio::time::sleep(SPACE_RETRY).await;
        // Otherwise `Quorum::stop` would wait for as long as the disk is full.
        if events.is_closed() {
            return false;
        }
    }
}
