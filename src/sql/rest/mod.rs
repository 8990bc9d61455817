//! ksqlDB's REST API.

use std::sync::Arc;

use ottla_core::http::{Guard, Routes};

use crate::engine::Engine;

pub struct Options {
    pub engine: Engine,
    /// Renders the body of `GET /metrics`.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
}

/// The routes of one listener. The guard only authenticates, because the engine authorizes each
/// statement. An `HttpError` of the guard is returned in ksqlDB's error format.
///
/// Each route sets its own body limit. `/inserts-stream` has a request body without an end, so it
/// needs a body timeout that restarts with each chunk.
pub fn routes<G: Guard<Right = ()>>(guard: Arc<G>, options: Options) -> Routes<G> {
    todo!()
}
