//! The `tiering` check against facts with one planted fault.

use ottla_cluster::tiering::{ControllerState, Failure, NodeState, Report, Uploads};

use serde_json::{from_value, json};

use super::{Case, Check, Contact, Facts, Fault::*, after, assert_healthy, gap};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 1_440 * MINUTE_MS;

/// Node 2 is the controller. Each node leads one partition of `t`. All are exactly at the thresholds.
fn report(node: i32) -> Report {
    let uploads = json!({
        "interval_ms": 10 * MINUTE_MS,
        "has_backlog": true,
        "unsaved_ms": 30 * MINUTE_MS,
        "failures": [failure("commit", 2), failure("delete", 2)],
    });
    let remote = json!({"size_bytes": 1, "upload_lag_bytes": 2_048});
    let controller = json!({
        "backup_lag_ms": 10 * MINUTE_MS,
        "backup_interval_ms": MINUTE_MS,
        "purges": [{"topic": "old", "directory": "topics/x", "overdue_ms": 60 * MINUTE_MS}],
    });
    let controller = (node == 2).then_some(controller);
    let margins = json!({"/a": 30 * MINUTE_MS, "/b": DAY_MS});
    let report = json!({
        "partitions": [{"topic": "t", "partition": node, "remote": remote, "uploads": uploads}],
        "node": {"state": "ready", "stores": [[1, 2, 3]], "controller": controller,
            "outage_margins_ms": margins},
    });
    from_value(report).unwrap()
}

fn failure(operation: &str, attempts: u32) -> Failure {
    from_value(json!({"operation": operation, "attempts": attempts, "error": "403"})).unwrap()
}

/// Each editor gives the cluster a store first.
impl Facts {
    fn tiering(&mut self, index: usize) -> &mut Report {
        for node in self.nodes.iter_mut().filter(|node| node.tiering == Ok(None)) {
            node.tiering = Ok(Some(report(node.id)));
        }
        self.nodes[index].tiering.as_mut().unwrap().as_mut().unwrap()
    }

    fn store(&mut self, index: usize) -> &mut NodeState {
        self.tiering(index).node.as_mut().unwrap()
    }

    /// Also plants the effects, which must not be reported.
    fn fail_store(&mut self, state: &str) {
        (self.store(1).state, self.store(1).error) = (Some(state.into()), Some("403".into()));
        self.uploads().failures = vec![failure("upload", 9), failure("delete", 9)];
        self.uploads().unsaved_ms = DAY_MS;
        self.controller().is_purge_failing = true;
        self.store(1).outage_margins_ms.insert("/a".into(), 5 * MINUTE_MS);
        self.fail_requests("get");
    }

    fn fail_requests(&mut self, operation: &str) {
        let failure = json!({"operation": operation, "code": "Code", "targets": 2, "error": "403"});
        self.store(1).lasting_failures.push(from_value(failure).unwrap());
    }

    fn uploads(&mut self) -> &mut Uploads {
        self.tiering(1).partitions[0].uploads.as_mut().unwrap()
    }

    fn set_problem(&mut self, kind: &str, message: &str) {
        self.uploads().problem = from_value(json!({"kind": kind, "message": message})).unwrap();
        self.uploads().unsaved_ms = 2 * DAY_MS;
    }

    fn hold_back(&mut self, unsaved_ms: u64) {
        (self.uploads().has_backlog, self.uploads().unsaved_ms) = (false, unsaved_ms);
    }

    fn controller(&mut self) -> &mut ControllerState {
        self.store(1).controller.as_mut().unwrap()
    }
}

#[rustfmt::skip]
pub(super) const CASES: &[Case] = &[
    (StoreMismatch, "cluster", "store 2 on node(s) 3", |f| f.store(0).stores = vec![vec![1, 2], vec![3]]),
    (StoreMismatch, "cluster", "no store on node(s) 4", |f| f.store(0).nodes_without_store = vec![4]),
    (StoreRejected, "node 2", "may fail: 403", |f| f.fail_store("rejected")),
    (StoreFenced, "node 2", "move the clients", |f| f.fail_store("fenced")),
    (StoreUnavailable, "node 2", "may fail: 403", |f| f.fail_store("unavailable")),
    (StoreUnavailable, "node 2", "/a rejects writes in 5 minutes", |f| f.fail_store("unavailable")),
    (OutageMarginLow, "node 2", "fails now, /a rejects writes in 29 minutes", |f| {
        f.store(1).outage_margins_ms.insert("/a".into(), 29 * MINUTE_MS);
    }),
    (RemoteReadsFailing, "node 2", "reads of 2 path(s) in the object store keep failing with Code", |f| f.fail_requests("get")),
    (StoreRequestsFailing, "node 2", "writes to 2", |f| f.fail_requests("put")),
    (StoreRequestsFailing, "node 2", "deletions of 2", |f| f.fail_requests("delete")),
    (StoreRequestsFailing, "node 2", "listings of 2", |f| f.fail_requests("list")),
    (UploadsFailing, "topic t", "403; without eviction, /a rejects writes in 30 minutes", |f| {
        f.uploads().failures[0].attempts = 3;
        f.fail_requests("put");
    }),
    (PurgeStuck, "topic t", "expired objects", |f| {
        f.uploads().failures[1].attempts = 3;
        f.fail_requests("delete");
    }),
    (StoreUnused, "node 2", "not claimed", |f| f.fail_store("starting")),
    (RestoreIncomplete, "topic t", "node 2 is restoring it", |f| {
        f.tiering(0);
        f.set_damage(json!({"partitions": [{"topic": "t", "partition": 1, "restoring": true, "restored_by": 2}]}));
    }),
    (RemoteRecordsMissing, "topic t", "partition 2 on node 2: lacks 3..7", |f| f.set_problem("missing", "lacks 3..7; act")),
    (RemoteObjectDamaged, "topic t", "restore it; the node's log", |f| f.set_problem("damaged", "a page; restore it")),
    (UploadsFenced, "topic t", "epoch 9", |f| f.set_problem("fenced", "epoch 9")),
    (UploadsFailing, "topic t", "3 failed 'commit' steps: 403", |f| f.uploads().failures[0].attempts = 3),
    (UploadsFailing, "topic t", "'load'", |f| {
        f.hold_back(0);
        f.uploads().failures = vec![failure("load", 3)];
        f.tiering(1).partitions[0].remote.size_bytes = None;
    }),
    (UploadsFailing, "topic t", "are not evicted: 403", |f| {
        f.hold_back(0);
        f.uploads().failures = vec![failure("verify", 3)];
    }),
    (UploadLag, "topic t", "(2.00 KiB) have waited 30 minutes", |f| f.uploads().unsaved_ms += 1),
    (UploadLag, "topic t", "2 partition(s), such as partition 3 on node 3", |f| {
        f.uploads().unsaved_ms += 1;
        f.tiering(2).partitions[0].uploads.as_mut().unwrap().unsaved_ms += 2;
    }),
    (RecoveryPointOld, "topic t", "remote.copy.lag.ms", |f| f.hold_back(DAY_MS + 1)),
    (RecoveryPointOld, "topic t", "t remote.log.copy.disable=false", |f| {
        f.hold_back(DAY_MS + 1);
        f.uploads().is_disabled = true;
    }),
    (MetadataBackupLate, "cluster", "log of node 2", |f| f.controller().backup_lag_ms += 1),
    (PurgeStuck, "cluster", "old in topics/x", |f| f.controller().purges[0].overdue_ms += 1),
    (PurgeStuck, "cluster", "object lock", |f| f.controller().is_purge_failing = true),
    (PurgeStuck, "topic t", "expired objects failed: 403", |f| f.uploads().failures[1].attempts = 3),
];

#[test]
fn settings_that_delay_uploads_are_no_faults() {
    let changes: [fn(&mut Facts); 5] = [
        |f| f.hold_back(DAY_MS),
        |f| (f.uploads().interval_ms, f.uploads().unsaved_ms) = (DAY_MS, 3 * DAY_MS),
        |f| (f.controller().backup_interval_ms, f.controller().backup_lag_ms) = (DAY_MS, DAY_MS),
        |f| {
            f.hold_back(9 * DAY_MS);
            f.uploads().is_disabled = true;
            f.tiering(1).partitions[0].remote.is_copy = true;
        },
        |f| {
            f.hold_back(0);
            f.uploads().failures = vec![failure("upload", 9)];
        },
    ];
    for change in changes {
        assert_healthy(&after(change));
    }
}

#[test]
fn a_full_disk_names_the_store_that_stops_its_eviction() {
    for usable_bytes in [0, 60] {
        let diagnosis = after(|f| {
            f.fail_store("unavailable");
            f.directory().usable_bytes = usable_bytes;
        });
        let disk = diagnosis.findings.iter().find(|it| it.check == Check::Disks).unwrap();
        assert!(disk.next.contains("object store"), "{}", disk.next);
    }
}

#[test]
fn a_missing_report_is_a_skip_unless_the_cluster_has_no_store() {
    let skipped = |plant: fn(&mut Facts)| {
        let skips = after(plant).skipped.into_iter().filter(|it| it.check == Check::Tiering);
        skips.map(|it| it.object).collect::<Vec<_>>().join(", ")
    };
    assert_eq!(skipped(|f| f.disconnect(true, Contact::Unreachable("x".into()))), "");
    let none_reports = skipped(|f| f.nodes.iter_mut().for_each(|it| it.tiering = Err(gap())));
    assert_eq!(none_reports, "node 1, node 2, node 3");
    let without_controller = skipped(|f| {
        f.tiering(0);
        f.disconnect(true, Contact::Unreachable("x".into()));
    });
    assert_eq!(without_controller, "node 2, cluster");
    assert_eq!(skipped(|f| f.store(0).hidden = 1), "node 1");
    assert_eq!(skipped(|f| f.tiering(2).partitions[0].uploads = None), "node 3");
}
