//! Shims that keep retired public items compiling. The broker does not call them.

use bytes::Bytes;

use super::Context;

impl Context {
    /// Always returns `false`.
    #[deprecated(note = "brokers do not forward Produce requests")]
    #[must_use]
    pub fn forwards(&self) -> bool {
        false
    }

    /// Returns immediately.
    #[deprecated(note = "brokers do not forward Produce requests")]
    pub async fn finish_forwarding(&self) {}
}

/// Appends nothing and returns `None`, which means that the request is rejected.
#[deprecated(note = "brokers do not forward Produce requests")]
pub async fn serve_forwarded(_context: &Context, _frame: Bytes) -> Option<Bytes> {
    None
}
