//! Reports an unreachable or slow broker or service while a command still retries.
//!
//! The retries continue, because scripts rely on them to wait for a node that is starting.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IsTerminal as _},
    sync::Arc,
    time::Duration,
};

use futures::future::{BoxFuture, poll_immediate};
use ottla_client::{ClientError, Connect, Delay, DelayObserver, Stream, TcpConnect};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::output::warn;

/// A failure that ends sooner is not reported.
pub(super) const QUIET_PERIOD: Duration = Duration::from_millis(500);

const SLOW_RESPONSE: Duration = Duration::from_secs(5);

/// Awaits a request to a REST service, with its retries. On a terminal, warns once if it is slow.
pub(crate) async fn report_slow<F: Future + Unpin>(service: &str, request: F) -> F::Output {
    if !io::stderr().is_terminal() {
        return request.await;
    }
    on_slow(request, || warn(&format!("still waiting for the {service}; see --timeout"))).await
}

async fn on_slow<F: Future + Unpin>(mut request: F, report: impl FnOnce()) -> F::Output {
    // The first poll may block on standard input, which is not the service's delay.
    if let Some(output) = poll_immediate(&mut request).await {
        return output;
    }
    if let Ok(output) = tokio::time::timeout(SLOW_RESPONSE, &mut request).await {
        return output;
    }
    report();
    request.await
}

/// Warns once for each address and kind of delay.
#[derive(Debug, Default)]
struct DelayWarnings(Mutex<BTreeSet<(String, Delay)>>);

impl DelayObserver for DelayWarnings {
    fn delayed(&self, address: &str, delay: Delay) {
        let warning = match delay {
            Delay::Throttle => format!(
                "the broker at {address} is throttling this client; the wait does not count \
                 against --timeout. See 'ottla quota list'"
            ),
            // A large request can be slow on a healthy broker.
            Delay::Response if !io::stderr().is_terminal() => return,
            _ => format!("still waiting for the broker at {address}; see --timeout"),
        };
        if self.0.lock().insert((address.to_owned(), delay)) {
            warn(&warning);
        }
    }
}

/// Connects like [`TcpConnect`], and warns once for each outage of an address.
#[derive(Debug, Default)]
pub(crate) struct ReportingConnect {
    /// When each current outage started, or `None` once it is reported.
    outages: Mutex<BTreeMap<(String, u16), Option<Instant>>>,
    delays: Arc<DelayWarnings>,
}

impl ReportingConnect {
    fn warning(&self, host: &str, port: u16, failure: Option<&ClientError>) -> Option<String> {
        let (mut outages, address) = (self.outages.lock(), (host.to_owned(), port));
        let Some(error) = failure.filter(|error| error.is_retriable()) else {
            outages.remove(&address);
            return None;
        };
        let has_waited = matches!(
            error,
            ClientError::Connect { source, .. } if source.kind() == io::ErrorKind::TimedOut
        );
        let start = outages.entry(address).or_insert_with(|| Some(Instant::now()));
        start.take_if(|start| has_waited || start.elapsed() >= QUIET_PERIOD)?;
        Some(format!("{error}; retrying. Check that a broker is running at that address"))
    }
}

impl Connect for ReportingConnect {
    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        TcpConnect.connect(host, port)
    }

    fn resolve_ahead<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, ()> {
        TcpConnect.resolve_ahead(host, port)
    }

    fn entropy(&self) -> Option<u128> {
        TcpConnect.entropy()
    }

    fn delay_observer(&self) -> Option<Arc<dyn DelayObserver>> {
        Some(Arc::<DelayWarnings>::clone(&self.delays))
    }

    fn observe(&self, host: &str, port: u16, failure: Option<&ClientError>) {
        if let Some(warning) = self.warning(host, port, failure) {
            warn(&warning);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_request_is_reported() {
        for (delay, expected) in [(SLOW_RESPONSE / 2, false), (SLOW_RESPONSE * 2, true)] {
            let mut is_reported = false;
            on_slow(Box::pin(tokio::time::sleep(delay)), || is_reported = true).await;
            assert_eq!(is_reported, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_lasting_outage_is_reported_once() {
        let connect = ReportingConnect::default();
        let reports = |kind: io::ErrorKind| {
            let error =
                ClientError::Connect { address: "a:1".into(), source: Arc::new(kind.into()) };
            connect.warning("a", 1, Some(&error)).is_some()
        };
        for _ in 0..2 {
            for expected in [false, true, false] {
                assert_eq!(reports(io::ErrorKind::ConnectionRefused), expected);
                tokio::time::advance(QUIET_PERIOD).await;
            }
            assert_eq!(connect.warning("a", 1, None), None);
        }
        assert!(reports(io::ErrorKind::TimedOut));
    }
}
