//! The statistics and tasks of the queries that a statement describes.

use std::collections::BTreeMap;

use super::{Outcome, QueryListing, Session, SourceDescription};
use crate::runtime::{StageProgress, Statistics};

/// Accompanies an [`Outcome`]. It covers only the queries in it, which the user may see.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// This server, which counted the records.
    pub host: String,
    pub now_ms: i64,
    /// For `DESCRIBE … EXTENDED`, by query ID.
    pub statistics: BTreeMap<String, Statistics>,
    /// For `EXPLAIN`, by group, as far as the cluster responded.
    pub progress: BTreeMap<String, Vec<StageProgress>>,
}

impl Session {
    pub(super) async fn activity(&self, outcome: &Outcome) -> Activity {
        let (described, explained): (&[SourceDescription], Vec<QueryListing>) = match outcome {
            Outcome::Description(one) => (std::slice::from_ref(one), Vec::new()),
            Outcome::Descriptions(all) => (all, Vec::new()),
            Outcome::Explanation(one) => (&[], one.query.iter().cloned().collect()),
            Outcome::Explanations(all) => {
                (&[], all.iter().filter_map(|it| it.query.clone()).collect())
            }
            _ => return Activity::default(),
        };
        let (options, mut statistics) = (&self.shared.options, BTreeMap::new());
        for source in described.iter().filter(|it| it.details.is_some()) {
            for QueryListing { id, .. } in source.readers.iter().chain(&source.writers) {
                statistics.extend(options.runtime.statistics(id).map(|it| (id.clone(), it)));
            }
        }
        Activity {
            host: self.shared.host.get().cloned().unwrap_or_else(|| "localhost".to_owned()),
            now_ms: options.clock.wall_ms(),
            statistics,
            progress: self.stage_progress(&explained).await,
        }
    }
}
