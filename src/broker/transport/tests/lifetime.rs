//! How connections open on a slow network, what they cost while idle, and when they close.

use ottla_logging::CapturedLogs;

use super::*;

/// Runs `test` as node 1, which knows node 2 but pins no connection. Returns all warnings.
fn run(
    latency_ms: u64,
    config: TransportConfig,
    test: impl AsyncFnOnce(Transport, Arc<Seen>) + 'static,
) -> String {
    let logs = CapturedLogs::warnings_of("ottla_transport");
    let (pki, mut sim) = (Pki::new(), sim(91));
    node(&mut sim, &pki, 2, &[], &Arc::default());
    let credentials = pki.credentials(1);
    sim.client(host(1), async move {
        let seen = Arc::<Seen>::default();
        let transport = start_as(&credentials, &seen, 1, config).await;
        transport.set_members(book(&[2]), |_, _| false);
        test(transport, seen).await;
        Ok(())
    });
    sim.set_link_latency(host(1), host(2), Duration::from_millis(latency_ms));
    sim.run().unwrap();
    logs.text()
}

async fn call(transport: &Transport) -> Result<Bytes, CallError> {
    let deadline = Instant::now() + Duration::from_secs(20);
    transport.call(NodeId(2), Bytes::from_static(b"who"), deadline).await
}

#[test]
fn a_connection_closes_silently_once_no_call_or_stream_uses_it() {
    let warnings = run(1, config(1), async |transport, seen| {
        let lanes = || transport.links().iter().map(|link| link.lane).collect::<Vec<_>>();
        call(&transport).await.unwrap();
        let stream = transport.open(NodeId(2), StreamClass::Replica, soon()).await.unwrap();
        sleep(Duration::from_secs(21)).await;
        assert_eq!(lanes(), [Lane::Bulk]);
        drop(stream);
        sleep(Duration::from_secs(21)).await;
        assert!(lanes().is_empty());
        assert!(transport.shared().traffic.open().values().all(|open| open.connections == 0));
        assert_eq!(call(&transport).await.unwrap(), "1");
        assert!(seen.unreachable.lock().is_empty());
    });
    assert_eq!(warnings, "");
}

#[test]
fn the_connected_gauge_is_zero_only_after_a_failure_and_counters_have_no_gaps() {
    run(50, config(1), async |transport, _| {
        let values = || {
            ["ottla_cluster_connected", "ottla_cluster_connects_total"].map(|name| {
                transport.figures().into_iter().find(|it| it.name == name).map(|it| it.value)
            })
        };
        let during_handshake = async {
            sleep(Duration::from_millis(20)).await;
            assert_eq!(values(), [None, Some(0.0)]);
        };
        assert_eq!(tokio::join!(call(&transport), during_handshake).0.unwrap(), "1");
        assert_eq!(values(), [Some(1.0), Some(1.0)]);
        sleep(Duration::from_secs(21)).await;
        assert_eq!(values(), [None, Some(1.0)]);

        turmoil::partition(host(1), host(2));
        assert!(call(&transport).await.is_err());
        sleep(Duration::from_secs(5)).await;
        assert_eq!(values(), [Some(0.0), Some(1.0)]);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(values(), [None, Some(1.0)]);
    });
}

#[test]
fn only_the_dialer_pings_an_idle_connection() {
    run(1, config(1), async |transport, _| {
        transport.set_peers(book(&[2]));
        sleep(Duration::from_secs(2)).await;
        let connection = transport.shared().dialed_bulk_connections().remove(0).1;
        let before = connection.stats();
        sleep(Duration::from_secs(5)).await;
        let after = connection.stats();
        assert_eq!(after.frame_rx.ping, before.frame_rx.ping);
        let sent = after.udp_tx.datagrams - before.udp_tx.datagrams;
        assert!((9..=10).contains(&sent), "{sent}");
    });
}

#[test]
fn a_peer_that_has_responded_may_pause_for_longer_than_the_connect_timeout() {
    let warnings = run(100, config(1), async |transport, _| {
        let pause = async {
            sleep(Duration::from_millis(280)).await;
            turmoil::hold(host(1), host(2));
            sleep(Duration::from_secs(2)).await;
            turmoil::release(host(1), host(2));
        };
        assert_eq!(tokio::join!(call(&transport), pause).0.unwrap(), "1");
    });
    assert_eq!(warnings, "");
}

#[test]
fn a_longer_connect_timeout_reaches_a_distant_peer() {
    for (timeout_ms, connects) in [("1000", false), ("2000", true)] {
        let file = [("node.id", "1"), ("ottla.cluster.connect.timeout.ms", timeout_ms)];
        let file = BTreeMap::from(file.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let file = NodeConfig::from_settings(file).unwrap();
        let config = TransportConfig::new(&file, config(1).directory_id);
        run(600, config, async move |transport, _| {
            assert_eq!(call(&transport).await.is_ok(), connects);
        });
    }
}

#[test]
fn a_missing_peer_is_a_warning_only_if_it_stays_away() {
    for (seconds, is_warning) in [(10, false), (35, true)] {
        let warnings = run(1, config(1), async move |transport, _| {
            turmoil::partition(host(1), host(2));
            transport.set_peers(book(&[2]));
            sleep(Duration::from_secs(seconds)).await;
        });
        assert_eq!(warnings.contains("cannot connect to a peer"), is_warning, "{warnings}");
    }
}

#[test]
fn an_initial_packet_of_a_forgotten_handshake_is_no_failed_authentication() {
    let warnings = run(1, config(1), async |transport, _| {
        let socket = turmoil::net::UdpSocket::bind(("0.0.0.0", 7001)).await.unwrap();
        // Its keys do not match its connection ID. One in four passes the check of the header.
        for id in 0..32u8 {
            let mut packet = vec![0xc0, 0, 0, 0, 1, 8];
            packet.extend([id; 8]);
            packet.extend([0, 0, 0x44, 0x9e]);
            packet.resize(1_200, id);
            socket.send_to(&packet, (host(2).as_str(), PORT)).await.unwrap();
            sleep(Duration::from_millis(5)).await;
        }
        call(&transport).await.unwrap();
    });
    assert_eq!(warnings, "");
}
