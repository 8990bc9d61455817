//! Several bulk connections to one peer, and path MTU discovery.

use std::collections::BTreeSet;

use super::*;
use crate::hello::{Hello, HelloError};

const MIB: usize = 1 << 20;

/// The network around one node. It drops what that node sends, depending on size and port.
#[derive(Debug, Default)]
struct Path {
    mtu_bytes: Option<usize>,
    blocked_ports: BTreeSet<u16>,
    /// Bytes that passed, by source port.
    sent_bytes: BTreeMap<u16, usize>,
}

#[derive(Debug)]
struct Filtered(SimUdp, Arc<Mutex<Path>>);

impl Datagrams for Filtered {
    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        let (port, mut path) = (self.local_addr().unwrap().port(), self.1.lock());
        let fits = path.mtu_bytes.is_none_or(|mtu| datagram.len() <= mtu);
        if fits && !path.blocked_ports.contains(&port) {
            *path.sent_bytes.entry(port).or_default() += datagram.len();
            self.0.send(to, datagram);
        }
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        self.0.poll_receive(cx, buffer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Starts a node whose bulk connection `n` uses port `port + n`.
async fn start_spread(
    credentials: &Credentials,
    seen: &Arc<Seen>,
    mut options: Options,
    port: u16,
    path: &Arc<Mutex<Path>>,
) -> Transport {
    let bind = async |port| Socket::simulated(Filtered(SimUdp::new(port).await, Arc::clone(path)));
    for index in 1..options.bulk_connections {
        options.sockets.push(bind(port + u16::from(index)).await);
    }
    let node = credentials.node_id().0;
    let (clock, resolver) = (TokioClock::starting_at(EPOCH_MS), Arc::new(SimResolver));
    let seed = u64::from(node) + u64::from(port);
    let seams = Seams { socket: bind(port).await, clock, resolver, seed };
    let service = Arc::new(Echo(Arc::clone(seen)));
    Transport::start(config(node), credentials, seams, service, options).unwrap()
}

/// Node 1 with its view of node 2.
struct Pair {
    ours: Transport,
    theirs: Transport,
    credentials: Credentials,
    seen: Arc<Seen>,
    path: Arc<Mutex<Path>>,
}

impl Pair {
    async fn open(&self) -> Stream {
        self.ours.open(NodeId(2), StreamClass::Replica, soon()).await.unwrap()
    }

    async fn open_three(&self) -> [Stream; 3] {
        [self.open().await, self.open().await, self.open().await]
    }

    /// The source ports that carried at least a mebibyte since the last call.
    fn busy_ports(&self) -> Vec<u16> {
        let sent = std::mem::take(&mut self.path.lock().sent_bytes);
        sent.into_iter().filter(|(_, bytes)| *bytes >= MIB).map(|(port, _)| port).collect()
    }

    fn metric(&self, name: &str, lane: Lane) -> u32 {
        let is_wanted = |figure: &Figure| figure.name == name && figure.labels[1].1 == lane.name();
        self.ours.figures().into_iter().find(is_wanted).unwrap().value as u32
    }
}

/// Writes a mebibyte and waits for the peer to confirm it.
async fn transfer(mut stream: Stream) -> Result<(), StreamError> {
    stream.sender.write(&mut [Bytes::from(vec![1; MIB])]).await?;
    stream.sender.finish();
    stream.receiver.read_frame(100).await?.map(drop).ok_or(StreamError::Truncated)
}

fn run(ours: Options, theirs: Options, test: impl AsyncFnOnce(Pair) + 'static) {
    let (pki, mut sim) = (Pki::new(), sim(1));
    let (one, two) = (pki.credentials(1), pki.credentials(2));
    let (started, peer) = tokio::sync::oneshot::channel();
    let (done, is_done) = tokio::sync::oneshot::channel::<()>();
    sim.client(host(2), async move {
        started
            .send(start_spread(&two, &Arc::default(), theirs, PORT, &Arc::default()).await)
            .unwrap();
        let _ = is_done.await;
        Ok(())
    });
    sim.client(host(1), async move {
        let (theirs, seen, path) = (peer.await?, Arc::default(), Arc::default());
        let ours = start_spread(&one, &seen, ours, PORT, &path).await;
        ours.set_peers(book(&[2]));
        eventually("connected", || ours.links().iter().all(|link| link.connected)).await;
        test(Pair { ours, theirs, credentials: one, seen, path }).await;
        drop(done);
        Ok(())
    });
    sim.run().unwrap();
}

fn three() -> Options {
    Options { bulk_connections: 3, ..Options::default() }
}

#[test]
fn replica_streams_use_one_connection_and_source_port_each() {
    run(three(), Options::default(), async |pair| {
        for stream in pair.open_three().await {
            transfer(stream).await.unwrap();
        }
        assert_eq!(pair.busy_ports(), [PORT, PORT + 1, PORT + 2]);
        assert_eq!(pair.metric("ottla_cluster_connections", Lane::Bulk), 3);
        assert!(pair.theirs.traffic()[&(NodeId(1), Lane::Bulk)].received_bytes > 3 << 20);
        // The peer must never dial an ephemeral port.
        let observed = pair.theirs.shared().address_book(|book| book.observed(NodeId(1)));
        assert_eq!(observed.unwrap().port(), PORT);
    });
}

#[test]
fn a_firewall_that_admits_only_the_cluster_port_still_allows_several_connections() {
    run(three(), Options::default(), async |pair| {
        pair.path.lock().blocked_ports = [PORT + 1, PORT + 2].into();
        for stream in pair.open_three().await {
            transfer(stream).await.unwrap();
        }
        assert_eq!(pair.busy_ports(), [PORT]);
        assert_eq!(pair.metric("ottla_cluster_connections", Lane::Bulk), 3);
    });
}

#[test]
fn the_loss_of_one_connection_affects_only_its_streams() {
    run(three(), Options::default(), async |pair| {
        let [first, second, third] = pair.open_three().await;
        pair.path.lock().blocked_ports = [PORT + 1].into();
        assert!(transfer(second).await.is_err());
        sleep(Duration::from_millis(100)).await;
        // The replacement takes the lost connection's place, over a flow that works.
        transfer(pair.open().await).await.unwrap();
        assert_eq!(pair.metric("ottla_cluster_connections", Lane::Bulk), 3);
        transfer(first).await.unwrap();
        transfer(third).await.unwrap();
        assert_eq!(pair.busy_ports(), [PORT, PORT + 2]);
        assert_eq!(*pair.seen.unreachable.lock(), [], "the peer was reported unreachable");
    });
}

#[test]
fn a_restarted_node_loses_its_old_connections_before_they_time_out() {
    run(three(), Options::default(), async |pair| {
        let _streams = pair.open_three().await;
        let open = || pair.theirs.shared().traffic.open()[&(NodeId(1), Lane::Bulk)].connections;
        sleep(Duration::from_millis(50)).await;
        assert_eq!(open(), 3);
        pair.path.lock().blocked_ports = [PORT, PORT + 1, PORT + 2].into();
        let restarted =
            start_spread(&pair.credentials, &pair.seen, three(), PORT + 10, &pair.path).await;
        restarted.set_peers(book(&[2]));
        sleep(Duration::from_millis(900)).await;
        assert_eq!(open(), 1);
    });
}

#[test]
fn a_hello_may_not_exceed_the_connection_limit() {
    run(three(), Options::default(), async |pair| {
        let ours = pair.ours.shared().hello();
        let decode = |hello: Hello| Hello::decode(&hello.encode()[hello::HEAD_BYTES..]);
        for (lane, index) in [(Lane::Bulk, 8), (Lane::Control, 1)] {
            let rejected = decode(Hello { lane, index, ..ours.clone() });
            assert_eq!(rejected, Err(HelloError::Index(index.into())));
        }
    });
}

#[test]
fn a_peer_that_rejects_new_connections_is_served_over_the_first() {
    run(three(), Options::default(), async |pair| {
        // Its certificate is now signed by a CA that node 1 does not trust.
        let tls = tls::Tls::new(
            &Pki::new().credentials(2),
            &(TokioClock::starting_at(EPOCH_MS) as _),
            tls::Liveness { keep_alive: Duration::from_secs(1), idle: Duration::from_secs(3) },
            mtu::MtuLimits::SIMULATED,
        );
        pair.theirs.shared().tls.store(Arc::new(tls.unwrap()));
        for stream in pair.open_three().await {
            transfer(stream).await.unwrap();
        }
        assert_eq!(pair.busy_ports(), [PORT]);
        assert_eq!(pair.metric("ottla_cluster_connections", Lane::Bulk), 1);
    });
}

#[test]
fn jumbo_datagrams_are_discovered_and_given_up_when_the_path_drops_them() {
    let jumbo = || Options { datagram_max_bytes: Some(mtu::JUMBO), ..Options::default() };
    run(jumbo(), jumbo(), async |pair| {
        let mtu = |lane| pair.metric("ottla_cluster_mtu_bytes", lane);
        transfer(pair.open().await).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert!(mtu(Lane::Bulk) > 8900, "{}", mtu(Lane::Bulk));
        assert!(mtu(Lane::Control) <= 1452);

        pair.path.lock().mtu_bytes = Some(1472);
        transfer(pair.open().await).await.unwrap();
        assert_eq!(mtu(Lane::Bulk), 1200);
        assert!(pair.ours.links().iter().all(|link| link.connects == 1));

        // After the cooldown, the search finds what the path carries now.
        sleep(Duration::from_secs(65)).await;
        assert!((1430..=1472).contains(&mtu(Lane::Bulk)), "{}", mtu(Lane::Bulk));
    });
}
