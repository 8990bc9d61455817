//! Plans that change the replication factor.

use super::*;

fn wanting(factor: usize, list: &[&[u32]]) -> Vec<Replicas<usize>> {
    partitions(list).into_iter().map(|one| Replicas { wanted: factor, ..one }).collect()
}

/// The result for unpinned partitions whose replicas are all in sync.
fn resized(
    nodes: &BTreeMap<NodeId, Node>,
    mut all: Vec<Replicas<usize>>,
    zones: &BTreeMap<usize, Vec<String>>,
) -> Vec<Replicas<usize>> {
    let plan = resize(nodes, &all, zones, |_| false, |_, _| true);
    carry_out(&mut all, &plan);
    all
}

fn leaders(nodes: &BTreeMap<NodeId, Node>, all: &[Replicas<usize>]) -> Vec<usize> {
    nodes.keys().map(|node| all.iter().filter(|one| one.replicas[0] == *node).count()).collect()
}

#[test]
fn leaders_are_spread_in_both_directions() {
    let nodes = nodes(&[1, 2, 3].map(|id| (id, None, TAKES)));
    for (from, factor) in [(&[1][..], 3), (&[1], 2), (&[1, 2, 3], 2), (&[1, 2, 3], 1)] {
        let all = resized(&nodes, wanting(factor, &[from; 6]), &BTreeMap::new());
        assert!(all.iter().all(|one| one.replicas.len() == factor), "{all:?}");
        assert_eq!(leaders(&nodes, &all), [2, 2, 2], "{from:?} to {factor}");
    }
    let large = resized(&nodes, wanting(3, &vec![&[1][..]; 1_500]), &BTreeMap::new());
    assert!(leaders(&nodes, &large).iter().all(|count| (450..=550).contains(count)));
}

#[test]
fn replicas_cover_the_racks_and_leaders_stay_in_their_zone() {
    let (nodes, zones) = (three_zones(), BTreeMap::from([(0, vec!["c".to_owned()])]));
    for (from, factor) in [(&[1][..], 2), (&[1], 3), (&[1, 4, 2, 5, 3], 3), (&[1, 2, 3], 1)] {
        for one in resized(&nodes, wanting(factor, &[from; 6]), &zones) {
            let racks: BTreeSet<_> = one.replicas.iter().map(|node| &nodes[node].rack).collect();
            assert_eq!((one.replicas.len(), racks.len()), (factor, factor), "{one:?}");
            assert_eq!(nodes[&one.replicas[0]].rack.as_deref(), Some("c"), "{one:?}");
        }
    }
}

#[test]
fn drained_and_offline_brokers_get_nothing() {
    let nodes = nodes(&[
        (1, None, Stance::Drains),
        (2, None, Stance::Keeps),
        (3, None, TAKES),
        (4, None, TAKES),
    ]);
    let all = resized(&nodes, wanting(2, &[&[1], &[3], &[1, 2, 3, 4]]), &BTreeMap::new());
    assert_eq!(counts(&nodes, &all), [0, 0, 3, 3]);
}

#[test]
fn other_topics_count_as_load_and_stay() {
    let nodes = nodes(&[1, 2, 3].map(|id| (id, None, TAKES)));
    let mut all = wanting(2, &[&[1], &[2]]);
    (all[1].topic, all[1].moving) = (1, true);
    assert_eq!(counts(&nodes, &resized(&nodes, all, &BTreeMap::new())), [1, 1, 1]);
}

#[test]
fn a_pinned_partition_keeps_its_order() {
    let nodes = nodes(&[1, 2, 3].map(|id| (id, None, TAKES)));
    for (from, to) in [(&[3, 1][..], &[3, 1, 2][..]), (&[3, 1, 2], &[3, 1])] {
        let all = wanting(to.len(), &[from; 4]);
        let plan = resize(&nodes, &all, &BTreeMap::new(), |_| true, |_, _| true);
        let targets: Vec<Vec<u32>> =
            plan.moves.iter().map(|one| one.to.iter().map(|node| node.0).collect()).collect();
        assert_eq!(targets, [to; 4]);
    }
}

#[test]
fn no_replica_that_is_in_sync_goes_before_one_that_is_not() {
    let (nodes, zones) = (three_zones(), BTreeMap::from([(0, vec!["a".to_owned()])]));
    for isr in 1..32_u32 {
        let is_in_sync = |node: NodeId| isr & (1 << (node.0 - 1)) != 0;
        for factor in 1..5 {
            let all = wanting(factor, &[&[1, 2, 3, 4, 5][..]; 4]);
            let plan = resize(&nodes, &all, &zones, |key| *key == 0, |_, node| is_in_sync(node));
            assert_eq!(plan.moves.len(), 4);
            for one in plan.moves {
                let kept = one.to.iter().filter(|node| is_in_sync(**node)).count();
                assert_eq!(kept, factor.min(isr.count_ones() as usize), "{isr:b}: {one:?}");
                assert_eq!((one.to.len(), one.added().count()), (factor, 0), "{one:?}");
            }
        }
    }
}
