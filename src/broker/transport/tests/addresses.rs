//! Names that resolve slowly, to dead addresses or not at all.

use ottla_logging::CapturedLogs;

use super::*;

/// A name server whose records the test changes.
#[derive(Debug, Default)]
struct Dns {
    /// The simulated hosts behind each name. Other names fail.
    records: Mutex<BTreeMap<String, Vec<u32>>>,
    latency: Duration,
}

impl Dns {
    fn new(records: &[(&str, &[u32])], latency: Duration) -> Arc<Self> {
        let records = records.iter().map(|(name, hosts)| ((*name).to_owned(), hosts.to_vec()));
        Arc::new(Self { records: Mutex::new(records.collect()), latency })
    }
}

impl Resolve for Dns {
    fn resolve<'a>(
        &'a self,
        name: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            sleep(self.latency).await;
            let hosts = self.records.lock().get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
            Ok(hosts.iter().map(|at| SocketAddr::new(turmoil::lookup(host(*at)), port)).collect())
        })
    }
}

fn named(name: &str) -> Address {
    Address { host: name.to_owned(), port: PORT }
}

/// Runs `test` as node 1, which resolves names with `dns`. Nodes 2 and 3 run on hosts 2 and 3 and
/// stay connected to `their_peers`. Nothing listens on hosts 8 and 9. Returns all warnings.
fn run<F: Future<Output = ()> + 'static>(
    dns: &Arc<Dns>,
    their_peers: &'static [u32],
    test: impl FnOnce(Transport) -> F + 'static,
) -> String {
    let logs = CapturedLogs::warnings_of("ottla_transport");
    let (pki, mut sim) = (Pki::new(), sim(81));
    for dead in [8, 9] {
        sim.host(host(dead), std::future::pending);
    }
    for id in [2, 3] {
        node(&mut sim, &pki, id, their_peers, &Arc::default());
    }
    let (credentials, resolver) = (pki.credentials(1), Arc::clone(dns));
    sim.client(host(1), async move {
        let (socket, clock) = (SimUdp::bind(PORT).await, TokioClock::starting_at(EPOCH_MS));
        let seams = Seams { socket, clock, resolver, seed: 1 };
        let service = Arc::new(Echo(Arc::default()));
        test(
            Transport::start(config(1), &credentials, seams, service, Options::default()).unwrap(),
        )
        .await;
        // Lets the peers log what they make of abandoned connections.
        sleep(Duration::from_millis(50)).await;
        Ok(())
    });
    sim.run().unwrap();
    logs.text()
}

async fn call(transport: &Transport, node: u32) -> Result<Bytes, CallError> {
    transport.call(NodeId(node), Bytes::from_static(b"who"), soon()).await
}

#[test]
fn a_lookup_may_take_longer_than_the_connect_timeout() {
    let dns = Dns::new(&[("n2", &[2]), ("n3", &[3])], Duration::from_millis(1_200));
    let warnings = run(&dns, &[], async |transport| {
        transport.set_peers(book(&[2]));
        assert_eq!(call(&transport, 2).await.unwrap(), "1");
        let deadline = Instant::now() + Duration::from_secs(2);
        assert_eq!(transport.discover(&address(3), deadline).await.unwrap().node_id, NodeId(3));
    });
    assert_eq!(warnings, "");
}

#[test]
fn dead_addresses_before_a_live_one_do_not_use_up_the_timeout() {
    let dns = Dns::new(&[("n2", &[8, 9, 2]), ("n3", &[8, 9, 3])], Duration::ZERO);
    run(&dns, &[], async |transport| {
        let deadline = Instant::now() + Duration::from_millis(500);
        transport.set_peers(book(&[2]));
        transport.call(NodeId(2), Bytes::new(), deadline).await.unwrap();
        assert_eq!(transport.discover(&address(3), deadline).await.unwrap().node_id, NodeId(3));
    });
}

#[test]
fn a_node_that_responds_to_several_attempts_keeps_one_connection() {
    let dns = Dns::new(&[("n2", &[2]), ("alias", &[2])], Duration::ZERO);
    let warnings = run(&dns, &[], async |transport| {
        // Both attempts are in flight when the first packets arrive.
        turmoil::hold(host(1), host(2));
        transport.set_peers(BTreeMap::from([(NodeId(2), vec![address(2), named("alias")])]));
        sleep(Duration::from_millis(300)).await;
        turmoil::release(host(1), host(2));
        sleep(Duration::from_secs(1)).await;
        assert!(transport.links().iter().all(|link| link.connected && link.connects == 1));
    });
    assert_eq!(warnings, "");
}

#[test]
fn cached_addresses_are_used_while_dns_is_down() {
    let dns = Dns::new(&[("n2", &[2])], Duration::ZERO);
    run(&Arc::clone(&dns), &[], async move |transport| {
        transport.discover(&address(2), soon()).await.unwrap();
        dns.records.lock().clear();
        sleep(Duration::from_secs(5)).await;
        transport.discover(&address(2), soon()).await.unwrap();
    });
}

#[test]
fn a_peer_whose_name_does_not_resolve_is_reached_at_its_source_address() {
    run(&Dns::new(&[], Duration::ZERO), &[1], async |transport| {
        eventually("the peers have connected", || transport.inbound_peers().len() == 2).await;
        transport.set_peers(book(&[2]));
        assert_eq!(call(&transport, 2).await.unwrap(), "1");
        // This is also the address that joining nodes receive for the leader.
        let source = named(&turmoil::lookup(host(2)).to_string());
        assert_eq!(transport.addresses(NodeId(2)), [source, address(2)]);
    });
}

#[test]
fn a_registered_name_does_not_replace_the_seed_at_which_a_node_was_found() {
    run(&Dns::new(&[("seed", &[2])], Duration::ZERO), &[], async |transport| {
        transport.discover(&named("seed"), soon()).await.unwrap();
        transport.learn(NodeId(2), address(2));
        assert_eq!(call(&transport, 2).await.unwrap(), "1");
    });
}

#[test]
fn each_peer_is_found_among_the_seeds_without_warnings() {
    // One name for all nodes, as a headless service provides.
    let dns = Dns::new(&[("all", &[1, 8, 3, 2])], Duration::ZERO);
    let warnings = run(&dns, &[], async |transport| {
        transport.set_seeds(vec![named("missing"), named("all")]);
        transport.set_peers(book(&[2, 3]));
        for node in [2, 3].map(NodeId) {
            let stream = transport.open(node, StreamClass::Replica, soon()).await.unwrap();
            assert_eq!(stream.peer.node_id, node);
        }
    });
    assert_eq!(warnings, "");
}

#[test]
fn a_seed_that_another_node_has_registered_is_dialed_only_after_a_probe() {
    run(&Dns::new(&[("seed", &[2])], Duration::ZERO), &[], async |transport| {
        transport.set_seeds(vec![named("seed")]);
        transport.learn(NodeId(3), named("seed"));
        transport.set_peers(book(&[2]));
        call(&transport, 2).await.unwrap_err();
        transport.discover(&named("seed"), soon()).await.unwrap();
        eventually("it has connected", || transport.links().iter().all(|it| it.connected)).await;
        assert_eq!(call(&transport, 2).await.unwrap(), "1");
    });
}

#[test]
fn another_node_at_a_fallback_address_is_never_taken_for_the_peer() {
    run(&Dns::new(&[("seed", &[3])], Duration::ZERO), &[], async |transport| {
        transport.set_seeds(vec![named("seed")]);
        let former = SocketAddr::new(turmoil::lookup(host(3)), PORT);
        transport.shared().address_book(|book| book.record_connection(NodeId(2), former));
        transport.set_peers(book(&[2]));
        let error = call(&transport, 2).await.unwrap_err();
        assert!(error.to_string().starts_with("n2:9192 cannot be resolved"), "{error}");
    });
}
