//! Logs why a request closed its connection, because the client sees only the end of the stream.
//!
//! Each client, API and version is logged once in an interval, and the lines of an interval are
//! bounded. The next line after an omission counts the requests that were not logged.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use ottla_core::{
    protocol::{
        api::{self, DecodeError},
        messages::ApiKey,
    },
    security::Principal,
};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

const INTERVAL: Duration = Duration::from_secs(60);
const LINES_PER_INTERVAL: usize = 20;
const CLIENT_ID_MAX_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct UndecodableLog(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    started: Option<Instant>,
    logged: BTreeSet<(IpAddr, Header)>,
    omitted: u64,
}

/// The fields that start the request header of every API and version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Header {
    key: i16,
    version: i16,
    client_id: String,
}

impl Header {
    fn read(frame: &[u8]) -> Option<Self> {
        let number = |at: usize| Some(i16::from_be_bytes(*frame.get(at..)?.first_chunk()?));
        let length = number(8).and_then(|length| usize::try_from(length).ok()).unwrap_or(0);
        let client_id = frame.get(10..10 + length.min(CLIENT_ID_MAX_BYTES)).unwrap_or_default();
        let client_id = String::from_utf8_lossy(client_id).into_owned();
        Some(Self { key: number(0)?, version: number(2)?, client_id })
    }
}

impl UndecodableLog {
    /// `frame` is the request without its length.
    pub(crate) fn record(
        &self,
        peer: SocketAddr,
        principal: &Principal,
        frame: &[u8],
        error: &DecodeError,
    ) {
        let Some(header) = Header::read(frame) else { return };
        let Some(omitted) = self.admit(peer.ip(), &header) else { return };
        let Header { key, version, client_id } = header;
        let api = ApiKey::try_from(key).map_or_else(|_| key.to_string(), |api| format!("{api:?}"));
        let cause = match api::served().find(|(served, ..)| served.code() == key) {
            None => {
                "this API is not supported; disable the client's feature that uses it".to_owned()
            }
            Some((_, min, max)) if version < min => format!(
                "this version is not supported, only {min} to {max}; upgrade the client, or raise \
                 the Kafka version in its settings"
            ),
            Some((_, min, max)) if version > max => format!(
                "this version is not supported, only {min} to {max}; let the client negotiate \
                 versions, or lower the Kafka version in its settings"
            ),
            Some(_) => format!("{error}; check the client and any proxy in front of this node"),
        };
        warn!(
            %peer, %principal, ?client_id, %api, version, omitted,
            "closed a connection because of its request: {cause}"
        );
    }

    /// If the request is to be logged, returns how many were omitted since the last line.
    fn admit(&self, address: IpAddr, header: &Header) -> Option<u64> {
        let mut window = self.0.lock();
        if window.started.is_none_or(|started| started.elapsed() >= INTERVAL) {
            window.started = Some(Instant::now());
            window.logged.clear();
        }
        if window.logged.len() < LINES_PER_INTERVAL
            && window.logged.insert((address, header.clone()))
        {
            return Some(std::mem::take(&mut window.omitted));
        }
        window.omitted += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use ottla_logging::CapturedLogs;

    use super::*;

    fn send(log: &UndecodableLog, key: i16, version: i16, client_id: &str) {
        let length = i16::try_from(client_id.len()).unwrap();
        let mut frame = [key, version, 0, 7, length].map(i16::to_be_bytes).concat();
        frame.extend(client_id.as_bytes());
        let error = api::check_request(frame.clone().into()).unwrap_err();
        log.record(([10, 0, 0, 1], 4000).into(), &Principal::anonymous(), &frame, &error);
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_names_the_client_the_api_the_version_and_the_next_step() {
        let (logs, log) = (CapturedLogs::warnings_of(module()), UndecodableLog::default());
        send(&log, 2, 0, "burrow\nforged");
        send(&log, 2, 99, "");
        send(&log, 2, 1, "truncated");
        send(&log, 9_999, 0, &"x".repeat(5_000));
        let text = logs.text();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        for part in ["10.0.0.1:4000", r"burrow\nforged", "ListOffsets", "version=0", "upgrade"] {
            assert!(lines[0].contains(part), "{part}: {text}");
        }
        assert!(lines[1].contains("negotiate") && lines[2].contains("malformed"), "{text}");
        assert!(lines[3].contains("api=9999") && lines[3].len() < 500, "{text}");
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_and_floods_are_counted_instead_of_logged() {
        let (logs, log) = (CapturedLogs::warnings_of(module()), UndecodableLog::default());
        (0..100).for_each(|_| send(&log, 2, 0, "same"));
        assert_eq!(logs.text().lines().count(), 1);
        (0..100).for_each(|number| send(&log, 2, 0, &number.to_string()));
        assert_eq!(logs.text().lines().count(), LINES_PER_INTERVAL);
        tokio::time::advance(INTERVAL).await;
        send(&log, 2, 0, "same");
        assert!(logs.text().trim_end().ends_with("omitted=81"), "{}", logs.text());
    }

    fn module() -> &'static str {
        module_path!().trim_end_matches("::tests")
    }
}
