//! Registrations whose client addresses belong to other brokers.

use ottla_core::config::CLUSTER_LISTENER;

use super::*;

const REJECTED: i16 = ResponseError::BrokerNotAvailable.code();

type Address = (&'static str, u16);

impl World {
    /// Registers a new incarnation with one client listener per address, and a cluster listener.
    fn advertise(&mut self, id: u32, addresses: &[Address]) -> i16 {
        let listener = |name: &str, host: &str, port| {
            Listener::default().with_name(text(name)).with_host(text(host)).with_port(port)
        };
        let mut listeners = vec![listener(CLUSTER_LISTENER, &format!("peer-{id}"), 9192)];
        for (number, (host, port)) in addresses.iter().enumerate() {
            listeners.push(listener(&format!("CLIENT{number}"), host, *port));
        }
        self.register_at(id, -1, &[directory(id, 1)], listeners)
    }

    fn start_at(&mut self, id: u32, addresses: &[Address]) {
        assert_eq!(self.advertise(id, addresses), 0);
        assert_eq!(self.heartbeat(id, false), (0, false, false));
    }
}

#[test]
fn a_copied_address_is_rejected_in_any_spelling_and_changes_nothing() {
    let mut world = World::new();
    world.start_at(1, &[("one.example", 9092), ("::1", 9093)]);
    world.start_at(2, &[("two.example", 9092)]);
    let before = world.image.clone();
    let copies: [&[Address]; 5] = [
        &[("one.example", 9092), ("::1", 9093)],
        &[("One.EXAMPLE", 9092)],
        &[("one.example.", 9092)],
        &[("0:0:0:0:0:0:0:1", 9093)],
        &[("two.example", 9092), ("one.example", 9092)],
    ];
    for copy in copies {
        assert_eq!(world.advertise(3, copy), REJECTED, "{copy:?}");
    }
    assert_eq!(world.image, before);
    world.start_at(3, &[("one.example", 9094)]);
}

#[test]
fn one_address_of_its_own_is_enough_and_a_node_without_any_needs_none() {
    let mut world = World::new();
    for (id, host) in [(1, "one"), (2, "two")] {
        world.start_at(id, &[("localhost", 9092), ("balancer", 9093), (host, 9094)]);
    }
    for id in [3, 4] {
        world.start_at(id, &[]);
    }
}

#[test]
fn the_first_of_two_nodes_that_start_together_gets_the_address() {
    let mut world = World::new();
    assert_eq!(world.advertise(1, &[("one", 9092)]), 0);
    assert_eq!(world.advertise(2, &[("one", 9092)]), REJECTED);
    // Node 1 dies before its first heartbeat.
    world.wait(SESSION_MS);
    world.start_at(2, &[("one", 9092)]);
}

#[test]
fn a_node_replaces_a_fenced_broker_and_both_may_restart_at_that_address() {
    let mut world = World::new();
    world.start_at(1, &[("shared", 9092)]);
    assert_eq!(world.advertise(2, &[("shared", 9092)]), REJECTED);
    world.fence_together(&[1]);
    world.start_at(2, &[("shared", 9092)]);
    // An earlier release also accepted such a pair, which may have a proxy in front of it.
    for id in [1, 2] {
        world.start_at(id, &[("SHARED", 9092), ("shared", 9093)]);
    }
}

#[test]
fn a_copy_that_registered_while_the_owner_restarted_gets_no_replica_until_it_is_corrected() {
    let mut world = World::new();
    world.start_at(1, &[("one", 9092)]);
    world.start_at(2, &[("two", 9092)]);
    for number in 0..6 {
        world.create_unpinned(&format!("t{number}"), &[2]);
    }
    world.fence_together(&[1]);
    world.start_at(3, &[("one", 9092)]);
    world.start_at(1, &[("one", 9092)]);
    world.live(400_000, &[1, 2, 3]);
    assert_eq!(world.image.replica_count(NodeId(3)), 0);
    world.start_at(3, &[("three", 9092)]);
    world.live(400_000, &[1, 2, 3]);
    assert_ne!(world.image.replica_count(NodeId(3)), 0);
}

#[test]
fn a_broker_that_shares_its_address_takes_a_replica_that_no_other_can() {
    let mut world = World::new();
    for (id, host) in [(1, "one"), (2, "two"), (4, "four")] {
        world.start_at(id, &[(host, 9092)]);
    }
    world.create_unpinned("t", &[2, 1, 4]);
    world.fence_together(&[1]);
    world.start_at(3, &[("one", 9092)]);
    world.start_at(1, &[("one", 9092)]);
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(4));
    world.submit(Request::UnregisterBroker(request));
    world.live(60_000, &[1, 2, 3]);
    assert_eq!(world.image.replica_count(NodeId(3)), 1);
}

#[test]
fn crashed_brokers_swap_their_addresses_once_their_leases_expire() {
    let mut world = World::new();
    world.start_at(1, &[("one", 9092)]);
    world.start_at(2, &[("two", 9092)]);
    world.wait(SESSION_MS - 1);
    assert_eq!(world.advertise(1, &[("two", 9092)]), REJECTED);
    assert_eq!(world.advertise(2, &[("one", 9092)]), REJECTED);
    world.wait(1);
    world.start_at(1, &[("two", 9092)]);
    world.start_at(2, &[("one", 9092)]);
}
