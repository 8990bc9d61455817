//! The metrics of uploads, eviction and deletion. Gauges are computed when they are scraped.

use std::sync::Arc;

use metrics::{Counter, counter, describe_counter};
use ottla_core::base::Clock;
use ottla_observability::{Registry, Render};
use ottla_tiering::tier::{Problem, Status, Statuses};

const ERRORS: &str = "ottla_remote_archive_errors_total";
const OPERATIONS: [&str; 8] =
    ["load", "upload", "commit", "delete", "verify", "evict", "purge", "probe"];

pub(super) struct Metrics {
    pub(super) uploaded_bytes: Counter,
    pub(super) uploaded_chunks: Counter,
    pub(super) verified_bytes: Counter,
    pub(super) confirmed_objects: Counter,
    pub(super) scrubbed_objects: Counter,
    pub(super) evicted_bytes: Counter,
    pub(super) deleted_objects: Counter,
    pub(super) rewritten_manifests: Counter,
    errors: [Counter; OPERATIONS.len()],
}

impl Metrics {
    pub(super) fn register(
        registry: &Registry,
        statuses: &Arc<Statuses>,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let (statuses, clock) = (Arc::clone(statuses), Arc::clone(clock));
        registry.on_render(Box::new(move |out| render(&statuses, clock.wall_ms(), out)));
        let described = |name: &'static str, help: &'static str| {
            describe_counter!(name, help);
            counter!(name)
        };
        metrics::with_local_recorder(registry, || {
            describe_counter!(ERRORS, "Failed steps of archiving. Each is retried.");
            Self {
                uploaded_bytes: described(
                    "ottla_remote_uploaded_bytes_total",
                    "Bytes of uploaded batches.",
                ),
                uploaded_chunks: described(
                    "ottla_remote_uploaded_chunks_total",
                    "Uploaded chunks.",
                ),
                verified_bytes: described(
                    "ottla_remote_verified_bytes_total",
                    "Bytes of uploaded batches that were read back.",
                ),
                confirmed_objects: described(
                    "ottla_remote_confirmed_objects_total",
                    "Verifications that a stored checksum has passed without a download.",
                ),
                scrubbed_objects: described(
                    "ottla_remote_scrubbed_objects_total",
                    "Objects of evicted records that the scrub has found intact.",
                ),
                evicted_bytes: described(
                    "ottla_remote_evicted_bytes_total",
                    "Bytes of local segments that were removed because the bucket has their records.",
                ),
                deleted_objects: described(
                    "ottla_remote_deleted_objects_total",
                    "Objects that retention, a replacement or a purge has deleted.",
                ),
                rewritten_manifests: described(
                    "ottla_remote_manifest_rewrites_total",
                    "Attempts to replace a manifest that was missing, damaged or rolled back.",
                ),
                errors: OPERATIONS.map(|operation| counter!(ERRORS, "operation" => operation)),
            }
        })
    }

    pub(super) fn count_error(&self, operation: &str) {
        let index = OPERATIONS.iter().position(|known| *known == operation);
        self.errors[index.expect("a listed operation")].increment(1);
    }
}

fn render(statuses: &Statuses, now_ms: i64, out: &mut Render) {
    let all = statuses.all();
    for (kind, is_copy) in [("tiered", false), ("copy", true)] {
        let of_kind = || all.iter().map(|(_, status)| status).filter(|it| it.is_copy == is_copy);
        let sum = |of: fn(&Status) -> u64| of_kind().map(of).sum::<u64>() as f64;
        let lagging = of_kind().filter(|it| it.lag_bytes > 0);
        let lagging_ms = lagging.map(|it| it.saved_until_ms(now_ms)).min();
        let recovery_ms = of_kind().map(|it| it.recovery_point_ms(now_ms).unwrap_or(0)).min();
        let mut gauge = |name, help, value| out.gauge(name, help, &[("kind", kind)], value);
        gauge(
            "ottla_remote_upload_lag_bytes",
            "Bytes that are ready for upload, in the partitions that this node leads.",
            sum(|it| it.lag_bytes),
        );
        gauge(
            "ottla_remote_upload_lag_seconds",
            "How long the oldest record that is ready for upload has waited.",
            (now_ms - lagging_ms.unwrap_or(now_ms)) as f64 / 1e3,
        );
        gauge(
            "ottla_remote_recovery_point_timestamp_seconds",
            "The bucket has the records that were stable before this time. 0 if a restore would fail.",
            recovery_ms.unwrap_or(now_ms) as f64 / 1e3,
        );
        gauge(
            "ottla_remote_stored_bytes",
            "Size in the bucket of the partitions that this node leads.",
            sum(|it| it.manifest.as_ref().map_or(0, |manifest| manifest.bytes())),
        );
        gauge(
            "ottla_remote_local_bytes",
            "Size of the same partitions on this node.",
            sum(|it| it.local_bytes),
        );
    }
    for label in Problem::LABELS {
        let has_it =
            |status: &Status| status.problem.as_ref().is_some_and(|it| it.label() == label);
        out.gauge(
            "ottla_remote_problem_partitions",
            "Partitions whose archiving has a problem that retries do not resolve.",
            &[("problem", label)],
            all.iter().filter(|(_, status)| has_it(status)).count() as f64,
        );
    }
}
