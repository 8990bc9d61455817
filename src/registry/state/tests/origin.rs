//! IDs after a restore or a failover.

use super::*;

fn restored(log: &[Entry], origin: &str) -> Registry {
    let mut registry = Registry::load(log.to_vec());
    registry.state.set_origin(Some(origin.to_owned()));
    registry
}

#[test]
fn a_lost_id_is_not_assigned_again() {
    let mut original = Registry::default();
    assert_eq!(original.register("a", record(&["a"])), (1, 1));
    let backup = original.log.clone();
    let mut assigned = vec![original.register("lost", record(&["lost"])).1];
    assert_eq!(original.register(":.lost:a", record(&["a"])), (1, 1));

    for origin in ["restore 1", "restore 2"] {
        let mut registry = restored(&backup, origin);
        assert_eq!(registry.register("same", record(&["a"])), (1, 1), "a schema keeps its ID");
        let id = registry.register("b", record(&["b"])).1;
        assert!(id > 100_000 && assigned.iter().all(|lost| lost.abs_diff(id) > 1_000), "{id}");
        assert!(registry.register(":.lost:b", record(&["b"])).1 > 100_000);
        assigned.push(id);

        let mut reloaded = restored(&registry.compacted().log, origin);
        assert_same(&registry.state, &reloaded.state);
        assert_eq!(reloaded.register("c", record(&["c"])), (1, id + 1), "one skip is enough");
    }
}
