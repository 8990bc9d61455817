//! Timers, wake-ups and runtimes of the QUIC driver.

use std::{net::Ipv4Addr, sync::mpsc};

use ottla_core::base::Runtimes;
use tokio::runtime::{Builder, Runtime};

use super::*;

/// The writer sends this packet itself, so the connection's task does not run. Its timer must still
/// move from the next keep-alive packet to the probe timeout.
#[test]
fn a_lost_packet_of_a_writer_is_repeated_before_the_next_keep_alive() {
    let (pki, theirs) = (Pki::new(), Arc::<Seen>::default());
    let mut sim = sim(1);
    node(&mut sim, &pki, 2, &[], &theirs);
    let credentials = pki.credentials(1);
    sim.client(host(1), async move {
        let transport = start(&credentials, &Arc::default(), 1).await;
        transport.set_peers(book(&[2]));
        eventually("the connection is up", || transport.links()[0].connected).await;
        // At different times between two keep-alive packets.
        for number in 0..5 {
            sleep(Duration::from_millis(1_170)).await;
            turmoil::partition(host(1), host(2));
            transport.send(NodeId(2), MessageClass::Urgent, vec![number].into());
            sleep(Duration::from_millis(5)).await;
            turmoil::repair(host(1), host(2));
            let repaired = Instant::now();
            assert!(!theirs.has(&[number]));
            eventually("the message arrives", || theirs.has(&[number])).await;
            assert!(repaired.elapsed() < Duration::from_millis(100), "{:?}", repaired.elapsed());
        }
        Ok(())
    });
    sim.run().unwrap();
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

fn hang_guard() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn start_system(pki: &Pki, node: u32, runtimes: Runtimes) -> Transport {
    let socket = Socket::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let (clock, resolver) = (TokioClock::starting_at(EPOCH_MS), Arc::new(SystemResolver));
    let seams = Seams { socket, clock, resolver, seed: u64::from(node) };
    let timeout = Duration::from_secs(60);
    let config =
        TransportConfig { connect_timeout: timeout, idle_timeout: timeout, ..config(node) };
    let (service, options) =
        (Arc::new(Echo(Arc::default())), Options { runtimes, ..Options::default() });
    Transport::start(config, &pki.credentials(node), seams, service, options).unwrap()
}

/// Blocks the only worker of `runtime` until the result is dropped.
fn block(runtime: &Runtime) -> mpsc::Sender<()> {
    let ((release, released), (report, is_blocked)) = (mpsc::channel(), mpsc::channel());
    runtime.spawn(async move {
        report.send(()).unwrap();
        let _ = released.recv();
    });
    is_blocked.recv().unwrap();
    release
}

#[test]
fn requests_are_served_while_the_data_runtime_is_blocked_whichever_runtime_was_reading() {
    let (pki, control, data, own) = (Pki::new(), runtime(), runtime(), runtime());
    let runtimes = Runtimes::separate(control.handle().clone(), data.handle().clone());
    let server = data.block_on(async { start_system(&pki, 2, runtimes) });
    let port = server.local_addr().unwrap().port();
    own.block_on(async {
        let client = start_system(&pki, 1, Runtimes::default());
        client.learn(NodeId(2), Address { host: "127.0.0.1".to_owned(), port });
        let mut stream = client.open(NodeId(2), StreamClass::Replica, hang_guard()).await.unwrap();
        let (chunk, mut written_bytes) = (Bytes::from(vec![7; 256 << 10]), 0);
        // A read takes about one chunk, so 200 of them move the reading to the data runtime.
        for chunks in [0, 200] {
            for _ in 0..chunks {
                stream.sender.write(&mut [chunk.clone()]).await.unwrap();
                written_bytes += chunk.len();
            }
            let _blocked = block(&data);
            for _ in 0..3 {
                let response = client.call(NodeId(2), "who".into(), hang_guard()).await;
                assert_eq!(response.unwrap(), "1");
            }
        }
        stream.sender.finish();
        let total = tokio::time::timeout_at(hang_guard(), stream.receiver.read_frame(100)).await;
        assert_eq!(total.unwrap().unwrap().unwrap(), written_bytes.to_string());
    });
}

#[test]
fn a_stopped_transport_frees_its_socket_while_its_runtimes_continue() {
    let (pki, control, data) = (Pki::new(), runtime(), runtime());
    let runtimes = Runtimes::separate(control.handle().clone(), data.handle().clone());
    data.block_on(async {
        let server = start_system(&pki, 2, runtimes);
        let port = server.local_addr().unwrap().port();
        let client = start_system(&pki, 1, Runtimes::default());
        client.learn(NodeId(2), Address { host: "127.0.0.1".to_owned(), port });
        client.call(NodeId(2), Bytes::new(), hang_guard()).await.unwrap();
        server.stop().await;
        drop(server);
        let deadline = hang_guard();
        while Socket::bind((Ipv4Addr::LOCALHOST, port).into()).is_err() {
            assert!(Instant::now() < deadline, "the port is still bound");
            sleep(Duration::from_millis(10)).await;
        }
    });
}
