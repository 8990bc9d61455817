//! The `Warning` headers of a response. Confluent's clients may reject an unknown member of a body.

use std::sync::Arc;

use axum::{
    http::{HeaderValue, header},
    response::Response,
};
use parking_lot::Mutex;

/// Proxies commonly allow 4 KiB for a response's headers.
const WARNINGS: usize = 6;
const TEXT_BYTES: usize = 400;

/// The warnings of one request. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Warnings(Arc<Mutex<Vec<HeaderValue>>>);

impl Warnings {
    /// `text` may quote the request, so it is truncated and reduced to printable ASCII.
    pub(crate) fn add(&self, text: &str) {
        let printable = |c| if matches!(c, ' '..='~') { c } else { '?' };
        let text: String = text.chars().take(TEXT_BYTES).map(printable).collect();
        let quoted = text.replace('\\', r"\\").replace('"', r#"\""#);
        let mut all = self.0.lock();
        if all.len() < WARNINGS {
            all.extend(HeaderValue::try_from(format!("299 - \"{quoted}\"")));
        }
    }

    pub(crate) fn attach(&self, response: &mut Response) {
        for value in self.0.lock().drain(..) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}
