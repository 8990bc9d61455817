//! Records: search, tail, download, export, produce and resend.
//!
//! Invariants:
//! - Each request reads through a client of its own, so a disconnect cancels its fetches.
//! - Batches are decompressed, filtered and rendered on the blocking pool, one at a time.
//! - Pages that follow each other's cursors return each matching record exactly once.
//! - If the [`Call`] is masked, no response depends on what the topic does not list. Only
//!   [`render::Renderer`] reads a record's content.
#![cfg_attr(doc, doc = include_str!("masking.md"))]

mod batch;
mod browse;
mod export;
mod filter;
mod integer;
mod mask;
mod merge;
mod produce;
mod query;
mod render;
mod resend;
mod scan;
mod slots;
mod source;
mod wire_fields;

use super::Api;
use crate::{ApiError, call::Call};
use export::FileFormat;
use slots::Slots;

pub(super) fn routes(api: Api) -> Api {
    let slots = Slots::new();
    let [search, tail, one, download, lines, csv, resend] = std::array::from_fn(|_| slots.clone());
    api.described_by(include_str!("openapi.json"))
        .post("/topics/{topic}/records", produce::produce)
        .post("/topics/{topic}/records/resend", move |call, topic, input| {
            resend::resend(resend, call, topic, input)
        })
        .post("/topics/{topic}/records/search", move |call, topic, query| {
            browse::search(search, call, topic, query)
        })
        .post("/topics/{topic}/records/tail", move |call, topic, query| {
            browse::tail(tail, call, topic, query)
        })
        .get("/topics/{topic}/records/export.jsonl", move |call, topic, query| {
            export::export(lines, FileFormat::JsonLines, call, topic, query)
        })
        .get("/topics/{topic}/records/export.csv", move |call, topic, query| {
            export::export(csv, FileFormat::Csv, call, topic, query)
        })
        .get("/topics/{topic}/records/{partition}/{offset}", move |call, place, formats| {
            browse::record(one, call, place, formats)
        })
        .get("/topics/{topic}/records/{partition}/{offset}/{part}", move |call, place| {
            browse::download(download, call, place)
        })
}

/// Runs `job` on the blocking pool.
async fn compute<T: Send + 'static>(
    call: &Call,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let result = call.shared.host.blocking().run(job).await;
    result.map_err(|_| shutting_down())
}

fn shutting_down() -> ApiError {
    ApiError::unavailable("this node is shutting down: open another node")
}
