//! Injects the faults of a gray case: all together, on chosen links, and flapping if it says so.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Backend, Driver, Links, THROTTLING, conditions::of_link};
use crate::{check::liveness::Window, report::Event, scenario::Fault};

/// Well below the time for which a starved node runs.
const TICK: Duration = Duration::from_millis(5);
/// How long a flapping fault is active in each period, and that period.
const FLAPPING: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(5));

/// A fault whose targets have been chosen.
#[derive(Debug)]
pub(crate) struct Injection {
    pub(crate) fault: Fault,
    pub(crate) nodes: Vec<u32>,
    /// The other ends of the links that a network fault affects.
    pub(crate) peers: Vec<u32>,
    pub(crate) flaps: bool,
}

impl Injection {
    fn affects_links(&self) -> bool {
        self.fault.is_of_network() || self.fault == Fault::HostOff
    }

    /// How much longer the fault stays active, or `None` if it is not active.
    fn remaining(&self, elapsed: Duration, lasts: Duration) -> Option<Duration> {
        let (active, period) = match self.fault {
            Fault::StarvedCpu => THROTTLING,
            _ if self.flaps => FLAPPING,
            _ => (lasts, lasts),
        };
        let phase = Duration::from_nanos((elapsed.as_nanos() % period.as_nanos()) as u64);
        let left = active.saturating_sub(phase).min(lasts.saturating_sub(elapsed));
        (!left.is_zero()).then_some(left)
    }
}

fn links(active: &[&Injection]) -> Links {
    let mut links = Links::new();
    for injection in active.iter().filter(|injection| injection.affects_links()) {
        let conditions = of_link(injection.fault);
        for &node in &injection.nodes {
            for &peer in injection.peers.iter().filter(|peer| **peer != node) {
                for ends in [(node, peer), (peer, node)] {
                    let link = links.entry(ends).or_default();
                    *link = link.and(conditions);
                }
            }
        }
    }
    links
}

impl<B: Backend, P: FnMut(String)> Driver<'_, B, P> {
    /// Whether the backend can inject the fault. If not, the report lists it as skipped.
    pub(crate) fn supports(&mut self, fault: Fault) -> bool {
        let Some(reason) = self.backend.cannot(fault) else { return true };
        self.leave_out(reason);
        false
    }

    pub(crate) fn controller(&self) -> Option<u32> {
        self.backend.leads().controller
    }

    /// Injects all faults together, and ends them after `lasts`. Also returns how often the quorum
    /// lost its leader meanwhile.
    pub(crate) async fn inject(
        &mut self,
        mut injections: Vec<Injection>,
        lasts: Duration,
    ) -> Result<(Window, usize), B::Error> {
        // A killed process exits only once its disk responds.
        injections.sort_by_key(|injection| injection.fault != Fault::HostOff);
        let (started, from_ms) = (Instant::now(), self.now_ms());
        for (step, injection) in injections.iter().enumerate() {
            let (what, nodes) = (injection.fault.to_string(), injection.nodes.clone());
            self.say(format!("{what}, node {nodes:?}, {lasts:?}"));
            let event = Event { step, what, nodes, from_ms, to_ms: None, longest_gap_ms: 0 };
            self.done.events.push(event);
        }
        let mut is_active = vec![false; injections.len()];
        let (mut controller, mut controller_losses) = (self.controller(), 0);
        loop {
            let elapsed = started.elapsed();
            for (index, injection) in injections.iter().enumerate() {
                let remaining = injection.remaining(elapsed, lasts);
                if is_active[index] == remaining.is_some() {
                    continue;
                }
                is_active[index] = remaining.is_some();
                if injection.affects_links() {
                    let active = injections.iter().zip(&is_active).filter(|(_, is_on)| **is_on);
                    let active: Vec<_> = active.map(|(injection, _)| injection).collect();
                    self.backend.set_links(links(&active));
                }
                for node in &injection.nodes {
                    self.switch(injection.fault, *node, remaining).await?;
                }
            }
            if elapsed >= lasts {
                break;
            }
            self.backend.are_alive()?;
            let previous = std::mem::replace(&mut controller, self.controller());
            controller_losses += usize::from(previous.is_some() && previous != controller);
            sleep(TICK).await;
        }
        let to_ms = from_ms + lasts.as_millis() as u64;
        self.done.events.iter_mut().for_each(|event| event.to_ms = Some(to_ms));
        Ok((from_ms * 1_000..to_ms * 1_000, controller_losses))
    }

    /// Starts a fault for the `remaining` time, or ends it.
    async fn switch(
        &mut self,
        fault: Fault,
        node: u32,
        remaining: Option<Duration>,
    ) -> Result<(), B::Error> {
        match (fault, remaining) {
            (Fault::Stall { .. }, Some(lasts)) => self.stall(fault, node, lasts),
            (Fault::StarvedCpu, _) => self.backend.pause(node, remaining.is_some())?,
            (Fault::UnreadLog, _) => self.backend.block_log(node, remaining.is_some()),
            (Fault::HostOff, Some(_)) => self.backend.kill(&[node]).await?,
            // Two cases may have switched the same host off.
            (Fault::HostOff, None) if !self.backend.is_running(node) => {
                self.backend.start(node).await?;
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(flaps: bool) -> Injection {
        let fault = Fault::CutFromFollowers;
        Injection { fault, nodes: vec![1], peers: vec![1, 2, 3], flaps }
    }

    #[test]
    fn a_cut_affects_only_its_pairs() {
        let links = links(&[&cut(false)]);
        assert!(links.values().all(|link| link.cut));
        assert_eq!(links.into_keys().collect::<Vec<_>>(), [(1, 2), (1, 3), (2, 1), (3, 1)]);
    }

    #[test]
    fn a_flapping_fault_comes_and_goes_until_the_end() {
        let remaining = |flaps: bool| {
            [0, 3, 6, 10, 12].map(|seconds| {
                let (elapsed, lasts) = (Duration::from_secs(seconds), Duration::from_secs(12));
                cut(flaps).remaining(elapsed, lasts).map(|left| left.as_secs())
            })
        };
        assert_eq!(remaining(false), [Some(12), Some(9), Some(6), Some(2), None]);
        assert_eq!(remaining(true), [Some(3), None, Some(2), Some(2), None]);
    }
}
