//! Shares one in-flight liveness probe per peer among concurrent requests.
//!
//! The waiting requests own and drive the probe, so there is no task, and a probe is cancelled when
//! its last waiter is dropped. Results are not cached: a later request starts a new probe.

use std::collections::BTreeMap;

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, WeakShared},
};
use ottla_core::base::NodeId;
use parking_lot::Mutex;

type Probe = BoxFuture<'static, ()>;

/// The most recent probe of each peer.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<BTreeMap<NodeId, WeakShared<Probe>>>);

impl Probes {
    /// Returns the in-flight probe of `peer`, or creates one with `start` if there is none.
    pub(crate) fn join_or_start<F>(&self, peer: NodeId, start: impl FnOnce() -> F) -> Shared<Probe>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut probes = self.0.lock();
        let latest = probes.get(&peer).and_then(WeakShared::upgrade);
        // A completed probe stays alive until all of its waiters have been polled.
        if let Some(in_flight) = latest.filter(|probe| probe.peek().is_none()) {
            return in_flight;
        }
        let probe = start().boxed().shared();
        probes.extend(probe.downgrade().map(|weak| (peer, weak)));
        probe
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::sync::oneshot;

    use super::*;

    /// Records every probe that is started, with a sender that completes it.
    #[derive(Default)]
    struct Fixture {
        probes: Probes,
        started: Vec<oneshot::Sender<()>>,
    }

    impl Fixture {
        fn probe(&mut self, peer: u32) -> Shared<Probe> {
            self.probes.join_or_start(NodeId(peer), || {
                let (respond, response) = oneshot::channel();
                self.started.push(respond);
                response.map(Result::unwrap)
            })
        }
    }

    #[test]
    fn concurrent_requests_share_one_probe_per_peer() {
        let mut fixture = Fixture::default();
        let mut waiters = join_all((0..10).map(|_| fixture.probe(1)));
        let other_peer = fixture.probe(2);
        assert_eq!(fixture.started.len(), 2);
        assert!((&mut waiters).now_or_never().is_none());

        fixture.started.remove(0).send(()).unwrap();
        assert!(waiters.now_or_never().is_some());
        assert!(other_peer.now_or_never().is_none());
    }

    #[test]
    fn a_completed_probe_is_not_reused() {
        let mut fixture = Fixture::default();
        let (first, _not_polled_yet) = (fixture.probe(1), fixture.probe(1));
        fixture.started.remove(0).send(()).unwrap();
        assert!(first.now_or_never().is_some());

        assert!(fixture.probe(1).now_or_never().is_none());
        assert_eq!(fixture.started.len(), 1);
    }

    #[test]
    fn a_probe_is_cancelled_only_when_its_last_waiter_is_dropped() {
        let mut fixture = Fixture::default();
        let (first, second) = (fixture.probe(1), fixture.probe(1));
        assert!(first.now_or_never().is_none());
        assert!(!fixture.started[0].is_closed());
        drop(second);
        assert!(fixture.started[0].is_closed());

        let _next = fixture.probe(1);
        assert_eq!(fixture.started.len(), 2);
    }
}
