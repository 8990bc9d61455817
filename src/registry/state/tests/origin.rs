//! IDs after a restore, a failover or a deletion.

use ottla_core::service::Origin;

use super::*;

fn restored(log: &[Entry], origin: &str) -> Registry {
    let mut registry = Registry::load(log.to_vec());
    registry.state.set_origin(Some(Origin { name: origin.to_owned(), deletions: 0 }));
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

#[test]
fn each_successor_of_a_deleted_topic_continues_above_its_predecessor() {
    let mut highest = 0;
    for deletions in 1..200 {
        let mut registry = Registry::default();
        for event in 0..9 {
            let name = format!("event_{deletions}_{event}");
            registry.state.set_origin(Some(Origin { name: name.clone(), deletions }));
            let id = registry.register(&name, record(&[&name])).1;
            assert!(id > highest, "{name} has ID {id} after {highest}");
            highest = id;
        }
    }
}
