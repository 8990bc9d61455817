//! A second process with the node ID and the data directory of node 1: a copy, or its successor.

use super::*;

/// The host of the second process.
const SECOND: u32 = 9;

/// Node 1, its peers 2 and 3, and the second process, each on its own host.
struct Hosts {
    sim: Sim<'static>,
    pki: Pki,
    transports: Arc<Mutex<BTreeMap<u32, Transport>>>,
}

impl Hosts {
    /// Starts node 1, which dials `dials`, and two peers that dial `dialed`.
    fn new(dials: &'static [u32], dialed: &'static [u32]) -> Self {
        let mut hosts = Self { sim: sim(81), pki: Pki::new(), transports: Arc::default() };
        hosts.start(1, 1, dials);
        hosts.start(2, 2, dialed);
        hosts.start(3, 3, dialed);
        hosts.advance(1_100);
        hosts
    }

    fn start(&mut self, at: u32, node: u32, peers: &'static [u32]) {
        let (credentials, transports) = (self.pki.credentials(node), Arc::clone(&self.transports));
        self.sim.host(host(at), move || {
            let (credentials, transports) = (credentials.clone(), Arc::clone(&transports));
            async move {
                let seed = turmoil::sim_elapsed().unwrap().as_secs() * 10 + u64::from(at);
                let config = TransportConfig { advertised: address(at), ..config(node) };
                let transport = start_as(&credentials, &Arc::default(), seed, config).await;
                transport.set_peers(book(peers));
                transports.lock().insert(at, transport.clone());
                // Like a node that knows no quorum leader, it probes its seeds.
                loop {
                    sleep(Duration::from_secs(1)).await;
                    for seed in peers.iter().filter(|_| at == SECOND) {
                        let _ = transport.discover(&address(*seed), soon()).await;
                    }
                }
            }
        });
    }

    fn advance(&mut self, ms: u32) {
        for _ in 0..ms {
            self.sim.step().unwrap();
        }
    }

    fn links(&self, at: u32) -> Vec<LinkStatus> {
        self.transports.lock()[&at].links()
    }

    #[track_caller]
    fn assert_connected_once(&self, at: u32) {
        let links = self.links(at);
        assert!(links.iter().all(|link| link.connected && link.connects == 1), "{at}: {links:?}");
    }

    #[track_caller]
    fn assert_second_is_rejected(&self) {
        let links = self.links(SECOND);
        let is_named =
            |link: &LinkStatus| link.error.as_ref().is_some_and(ConnectError::is_duplicate_node_id);
        assert!(links.iter().all(|link| link.connects == 0 && is_named(link)), "{links:?}");
    }
}

impl Drop for Hosts {
    /// A simulated socket must be dropped by its host.
    fn drop(&mut self) {
        self.transports.lock().clear();
    }
}

#[test]
fn a_copy_is_rejected_whichever_side_dialed_the_original() {
    let directions: [(&[u32], &[u32]); 3] = [(&[2, 3], &[1]), (&[2, 3], &[]), (&[], &[1])];
    for (dials, dialed) in directions {
        let mut hosts = Hosts::new(dials, dialed);
        hosts.start(SECOND, 1, &[2, 3]);
        hosts.advance(2_000);
        hosts.assert_second_is_rejected();
        (1..=3).for_each(|node| hosts.assert_connected_once(node));
    }
}

#[test]
fn a_rejected_copy_does_not_take_over_while_the_original_pauses() {
    let mut hosts = Hosts::new(&[2], &[]);
    hosts.start(SECOND, 1, &[2]);
    hosts.advance(900);
    hosts.sim.hold(host(1), host(2));
    hosts.advance(2_000);
    hosts.sim.release(host(1), host(2));
    hosts.advance(500);
    hosts.assert_second_is_rejected();
    hosts.assert_connected_once(1);
}

#[test]
fn a_rejected_copy_leaves_a_peer_alone_that_has_lost_the_original() {
    let mut hosts = Hosts::new(&[2, 3], &[1]);
    hosts.start(SECOND, 1, &[2, 3]);
    hosts.advance(1_000);
    hosts.sim.partition(host(1), host(3));
    hosts.advance(9_000);
    hosts.sim.repair(host(1), host(3));
    hosts.advance(2_500);
    hosts.assert_second_is_rejected();
    assert!(hosts.links(1).iter().all(|link| link.connected));
}

#[test]
fn a_copy_is_admitted_once_the_original_is_gone() {
    let mut hosts = Hosts::new(&[2], &[]);
    hosts.start(SECOND, 1, &[2]);
    hosts.advance(1_000);
    hosts.assert_second_is_rejected();
    hosts.transports.lock().remove(&1);
    hosts.sim.crash(host(1));
    hosts.advance(14_000);
    hosts.assert_connected_once(SECOND);
}

#[test]
fn a_node_that_is_killed_and_starts_elsewhere_is_connected_within_a_second() {
    let mut hosts = Hosts::new(&[2, 3], &[1]);
    // No close frame gets out.
    (2..=3).for_each(|peer| hosts.sim.partition(host(1), host(peer)));
    hosts.start(SECOND, 1, &[2, 3]);
    hosts.advance(1_000);
    hosts.assert_connected_once(SECOND);
    let links = [hosts.links(2), hosts.links(3)].concat();
    assert!(links.iter().all(|link| link.connected && link.connects == 2), "{links:?}");
}

#[test]
fn neither_the_original_nor_a_dialing_peer_takes_the_copy_for_the_node() {
    let (pki, mut sim) = (Pki::new(), sim(82));
    let credentials = [1, 1, 2].map(|node| pki.credentials(node));
    sim.client(host(1), async move {
        let mut transports = Vec::new();
        for (credentials, port) in credentials.iter().zip(PORT..) {
            let (config, socket) = (config(credentials.node_id().0), SimUdp::bind(port).await);
            transports.push(start_on(credentials, &Arc::default(), port.into(), config, socket));
        }
        let [original, copy, peer] = &transports[..] else { unreachable!() };
        let error = copy.discover(&address(1), soon()).await.unwrap_err();
        assert!(error.is_duplicate_node_id(), "{error}");

        original.learn(NodeId(2), Address { port: PORT + 2, ..address(1) });
        original.call(NodeId(2), Bytes::new(), soon()).await.unwrap();
        let error =
            peer.discover(&Address { port: PORT + 1, ..address(1) }, soon()).await.unwrap_err();
        assert!(error.to_string().contains("node 1 is already running at"), "{error}");
        Ok(())
    });
    sim.run().unwrap();
}
