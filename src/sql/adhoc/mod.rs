//! Ad-hoc queries: full SQL over topics, streams and tables, answered once by DataFusion.

use std::sync::Arc;

use futures::stream::BoxStream;
use ottla_client::Client;

use crate::{
    format::Registry,
    model::{Catalog, Column, Position, Rejected, Result, Row},
};

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// What the sorts, joins, aggregations and scans of one query may hold.
    pub memory_bytes: usize,
    /// The partitions of one topic that are read concurrently.
    pub parallelism: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { memory_bytes: 256 << 20, parallelism: 4 }
    }
}

pub struct Request {
    /// One query, or `EXPLAIN` of one, with variables substituted.
    pub text: String,
    /// Where `text` starts in the request.
    pub position: Position,
    pub catalog: Catalog,
    /// Has the user's rights. Every topic is described and read with it.
    pub client: Client,
    pub registry: Registry,
    pub limits: Limits,
    /// Receives an entry for each skipped record.
    pub on_rejected: Arc<dyn Fn(Rejected) + Send + Sync>,
}

pub struct Response {
    pub columns: Vec<Column>,
    /// Batches that are not empty. The query advances only while the stream is polled, ends after
    /// an error, and is cancelled when the stream is dropped.
    pub rows: BoxStream<'static, Result<Vec<Row>>>,
}

/// Plans the query. The result of `EXPLAIN` has the `STRING` columns `PLAN_TYPE` and `PLAN`.
pub async fn query(request: Request) -> Result<Response> {
    todo!()
}
