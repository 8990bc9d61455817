//! Scrapes `/metrics/detail`.

use std::time::Duration;

use ottla_access::net::{Listener as _, SocketBuffers, TcpListener};
use ottla_observability::http::{Sources, serve};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{Instant, sleep},
};

use crate::common::{LONG, TestNode};

/// The concatenated metrics of some nodes.
pub(crate) struct Scrape(pub(super) String);

impl Scrape {
    pub(crate) async fn of(nodes: &[TestNode]) -> Self {
        let mut text = String::new();
        for node in nodes {
            let listener =
                TcpListener::bind("127.0.0.1:0".parse().unwrap(), SocketBuffers::default())
                    .unwrap();
            let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (registry, readiness) = (node.registry.clone(), node.readiness.clone());
            let sources = Sources { registry, readiness, log_level: None };
            let server = tokio::spawn(serve(listener, sources, std::future::pending()));
            let request =
                b"GET /metrics/detail HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
            stream.write_all(request).await.unwrap();
            stream.read_to_string(&mut text).await.unwrap();
            server.abort();
        }
        assert!(text.starts_with("HTTP/1.1 200"), "{text}");
        Self(text)
    }

    /// The sorted values of the series that start with `ottla_` and `prefix`.
    pub(crate) fn values(&self, prefix: &str) -> Vec<i64> {
        let lines = self.0.lines().filter_map(|line| line.strip_prefix("ottla_"));
        let lines = lines.filter(|line| line.starts_with(prefix));
        let value = |line: &str| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap() as i64;
        let mut values: Vec<_> = lines.map(value).collect();
        values.sort_unstable();
        values
    }

    /// Scrapes until each prefix has its [`Self::values`].
    pub(crate) async fn until(nodes: &[TestNode], expected: &[(&str, &[i64])]) -> Self {
        let deadline = Instant::now() + LONG;
        loop {
            let scrape = Self::of(nodes).await;
            let wrong = expected.iter().filter(|(prefix, values)| scrape.values(prefix) != *values);
            let wrong: Vec<_> = wrong.map(|(prefix, _)| (prefix, scrape.values(prefix))).collect();
            if wrong.is_empty() {
                return scrape;
            }
            assert!(Instant::now() < deadline, "unexpected values: {wrong:?}");
            sleep(Duration::from_millis(250)).await;
        }
    }
}
