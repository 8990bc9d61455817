//! Faults of real networks that TCP survives: dead hosts, a bad flow, a new source address and
//! routers that drop ECN marks.

use std::{
    io::IoSliceMut,
    net::Ipv4Addr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use quinn::udp::{RecvMeta, UdpSocketState};
use tokio::{
    io::{Interest, ReadBuf},
    net::UdpSocket,
    time::timeout_at,
};

use super::*;

/// Which source ports reach a node.
#[derive(Debug, Default)]
struct Rules {
    /// All source ports so far, in the order of their first datagram.
    ports: Vec<u16>,
    /// The first this many of them are dropped.
    bad_flows: usize,
    only_port: Option<u16>,
}

impl Rules {
    fn admits(&mut self, port: u16) -> bool {
        if !self.ports.contains(&port) {
            self.ports.push(port);
        }
        let is_bad = self.ports.iter().take(self.bad_flows).any(|bad| *bad == port);
        !is_bad && self.only_port.is_none_or(|only| only == port)
    }
}

/// A system socket that filters what it receives.
#[derive(Debug)]
struct Firewall(UdpSocket, Arc<Mutex<Rules>>);

impl Firewall {
    async fn bind(ip: Ipv4Addr, rules: &Arc<Mutex<Rules>>) -> Socket {
        let socket = UdpSocket::bind((ip, 0)).await.unwrap();
        socket.writable().await.unwrap();
        Socket::simulated(Self(socket, Arc::clone(rules)))
    }
}

impl Datagrams for Firewall {
    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        let _ = self.0.try_send_to(datagram, to);
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        loop {
            let mut buffer = ReadBuf::new(&mut *buffer);
            let from = ready!(self.0.poll_recv_from(cx, &mut buffer))?;
            if self.1.lock().admits(from.port()) {
                return Poll::Ready(Ok((buffer.filled().len(), from)));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

fn start_system(pki: &Pki, node: u32, config: TransportConfig, socket: Socket) -> Transport {
    let (clock, resolver) = (TokioClock::starting_at(EPOCH_MS), Arc::new(SystemResolver));
    let seams = Seams { socket, clock, resolver, seed: u64::from(node) };
    Transport::start(
        config,
        &pki.credentials(node),
        seams,
        Arc::new(Echo(Arc::default())),
        Options::default(),
    )
    .unwrap()
}

fn loopback() -> Socket {
    Socket::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap()
}

fn literal(address: SocketAddr) -> Address {
    Address { host: address.ip().to_string(), port: address.port() }
}

fn listener(transport: &Transport) -> Address {
    literal(transport.local_addr().unwrap())
}

fn hang_guard() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

async fn call(from: &Transport, to: u32) -> Result<Bytes, CallError> {
    from.call(NodeId(to), Bytes::from_static(b"who"), hang_guard()).await
}

async fn call_until_served(from: &Transport, to: u32) {
    let deadline = hang_guard();
    while let Err(error) = call(from, to).await {
        assert!(Instant::now() < deadline, "node {to} stays unreachable: {error}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Node 1, and node 2 behind a firewall that admits only node 1's cluster port.
async fn firewalled_pair() -> (Transport, Transport, Arc<Mutex<Rules>>) {
    let pki = Pki::new();
    let one = start_system(&pki, 1, config(1), loopback());
    let rules = Rules { only_port: Some(listener(&one).port), ..Rules::default() };
    let rules = Arc::new(Mutex::new(rules));
    let two = start_system(&pki, 2, config(2), Firewall::bind(Ipv4Addr::LOCALHOST, &rules).await);
    one.learn(NodeId(2), listener(&two));
    (one, two, rules)
}

#[tokio::test]
async fn a_node_tries_new_source_ports_until_a_flow_works() {
    let (one, two, rules) = firewalled_pair().await;
    call_until_served(&one, 2).await;
    *rules.lock() = Rules { bad_flows: 2, ..Rules::default() };
    call_until_served(&one, 2).await;
    assert!(rules.lock().ports.len() > 2);
    // Only the cluster port accepts connections, so the peer must remember that one.
    assert!(two.addresses(NodeId(1)).contains(&listener(&one)));
}

#[tokio::test]
async fn a_firewall_that_admits_only_the_cluster_port_works_after_an_outage() {
    let (one, _two, rules) = firewalled_pair().await;
    rules.lock().bad_flows = usize::MAX;
    call(&one, 2).await.unwrap_err();
    rules.lock().bad_flows = 0;
    call_until_served(&one, 2).await;
}

#[tokio::test]
async fn datagrams_carry_no_ecn_mark() {
    let router = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let state = UdpSocketState::new((&router).into()).unwrap();
    let one = start_system(&Pki::new(), 1, config(1), loopback());
    one.set_peers(BTreeMap::from([(NodeId(2), vec![literal(router.local_addr().unwrap())])]));
    let (mut buffer, mut meta) = (vec![0; 64 << 10], [RecvMeta::default()]);
    let received = router.async_io(Interest::READABLE, || {
        state.recv((&router).into(), &mut [IoSliceMut::new(&mut buffer)], &mut meta)
    });
    timeout_at(hang_guard(), received).await.unwrap().unwrap();
    assert_eq!((meta[0].addr, meta[0].ecn), (one.local_addr().unwrap(), None));
}

/// Receives at two addresses, and sends from the second once it is preferred. A simulated host has
/// one IP address, so they differ in the port.
#[derive(Debug)]
struct TwoAddresses {
    sockets: [SimUdp; 2],
    prefers_second: Arc<AtomicBool>,
}

impl Datagrams for TwoAddresses {
    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        self.sockets[usize::from(self.prefers_second.load(Relaxed))].send(to, datagram);
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        match self.sockets[0].poll_receive(cx, buffer) {
            Poll::Pending => self.sockets[1].poll_receive(cx, buffer),
            received => received,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.sockets[0].local_addr()
    }
}

#[test]
fn connections_survive_a_new_source_address() {
    let (pki, mut sim) = (Pki::new(), sim(105));
    node(&mut sim, &pki, 2, &[], &Arc::default());
    let credentials = pki.credentials(1);
    sim.client(host(1), async move {
        let (seen, prefers_second) = (Arc::<Seen>::default(), Arc::<AtomicBool>::default());
        let socket = Socket::simulated(TwoAddresses {
            sockets: [SimUdp::new(PORT).await, SimUdp::new(PORT + 1).await],
            prefers_second: Arc::clone(&prefers_second),
        });
        let one = start_on(&credentials, &seen, 1, config(1), socket);
        one.set_peers(book(&[2]));
        eventually("connected", || one.links().iter().all(|link| link.connected)).await;
        sleep(Duration::from_secs(1)).await;
        prefers_second.store(true, Relaxed);
        assert_eq!(call(&one, 2).await.unwrap(), "1");
        sleep(Duration::from_secs(10)).await;
        assert!(one.links().iter().all(|link| link.connected && link.connects == 1));
        assert!(seen.unreachable.lock().is_empty());
        Ok(())
    });
    sim.run().unwrap();
}

#[cfg(target_os = "linux")]
mod as_root {
    use futures::future::join_all;
    use rustix::thread::UnshareFlags;

    use super::*;

    /// `net.core.wmem_max` on most kernels.
    const DEFAULT_WMEM_MAX: usize = 212_992;

    fn ip(arguments: &str) {
        let status = std::process::Command::new("ip").args(arguments.split(' ')).status().unwrap();
        assert!(status.success(), "ip {arguments}");
    }

    /// Moves this thread to a new network namespace with one subnet, on which no other host responds.
    #[expect(deprecated, reason = "the replacement is unsafe only for the descriptor table")]
    fn enter_subnet() {
        rustix::thread::unshare(UnshareFlags::NEWNET).unwrap();
        ip("link add lan type veth peer name void");
        for interface in ["lo", "lan", "void"] {
            ip(&format!("link set {interface} up"));
        }
        // ARP does not give up during a test, so whatever waits behind it hangs.
        ip("ntable change name arp_cache dev lan retrans 600000");
    }

    fn switch_on(host: u8) -> Ipv4Addr {
        ip(&format!("address add 192.0.2.{host}/24 dev lan"));
        Ipv4Addr::new(192, 0, 2, host)
    }

    /// A slow machine does not close its connections.
    fn patient(node: u32) -> TransportConfig {
        TransportConfig { idle_timeout: Duration::from_secs(600), ..config(node) }
    }

    /// Node 1 with Linux's default buffers, connected in both directions with node 2, whose firewall
    /// admits only the cluster port.
    async fn connected_pair(pki: &Pki, bound_to: Ipv4Addr) -> (Transport, Transport) {
        enter_subnet();
        let own_ip = switch_on(1);
        let socket = Socket::bind_with_buffers((bound_to, 0).into(), DEFAULT_WMEM_MAX).unwrap();
        let one = start_system(pki, 1, patient(1), socket);
        let port = listener(&one).port;
        let rules = Arc::new(Mutex::new(Rules { only_port: Some(port), ..Rules::default() }));
        let two = start_system(pki, 2, patient(2), Firewall::bind(switch_on(2), &rules).await);
        one.learn(NodeId(2), listener(&two));
        two.learn(NodeId(1), literal((own_ip, port).into()));
        call_until_served(&one, 2).await;
        call_until_served(&two, 1).await;
        (one, two)
    }

    async fn assert_connected(one: &Transport, two: &Transport) {
        for _ in 0..100 {
            assert_eq!(call(one, 2).await.unwrap(), "1");
            assert_eq!(call(two, 1).await.unwrap(), "2");
        }
    }

    #[tokio::test]
    #[ignore = "needs root and a network namespace"]
    async fn dialing_dead_hosts_does_not_block_a_live_peer() {
        let (one, two) = connected_pair(&Pki::new(), Ipv4Addr::UNSPECIFIED).await;
        let dead: Vec<_> =
            (100..197).map(|host| literal(([192, 0, 2, host], PORT).into())).collect();
        for _ in 0..3 {
            let probes = join_all(dead.iter().map(|host| one.discover(host, hang_guard()))).await;
            assert!(probes.iter().all(Result::is_err));
        }
        assert_connected(&one, &two).await;
        // A new connection works too.
        one.discover(&listener(&two), hang_guard()).await.unwrap();
    }

    #[tokio::test]
    #[ignore = "needs root and a network namespace"]
    async fn data_for_peers_that_were_switched_off_does_not_block_a_live_peer() {
        let pki = Pki::new();
        let (one, two) = connected_pair(&pki, Ipv4Addr::new(192, 0, 2, 1)).await;
        let (hosts, mut peers, mut streams) = (10..20, Vec::new(), Vec::new());
        for host in hosts.clone() {
            let node = u32::from(host);
            let socket = Socket::bind((switch_on(host), 0).into()).unwrap();
            let config =
                TransportConfig { connect_timeout: Duration::from_secs(60), ..patient(node) };
            let peer = start_system(&pki, node, config, socket);
            one.learn(NodeId(node), listener(&peer));
            let deadline = hang_guard();
            streams.push(loop {
                match one.open(NodeId(node), StreamClass::Replica, deadline).await {
                    Ok(stream) => break stream,
                    Err(error) => assert!(Instant::now() < deadline, "{error}"),
                }
                sleep(Duration::from_millis(10)).await;
            });
            peers.push(peer);
        }
        for host in hosts {
            ip(&format!("address delete 192.0.2.{host}/24 dev lan"));
        }
        for stream in &mut streams {
            stream.sender.write(&mut [Bytes::from(vec![1; 512 << 10])]).await.unwrap();
        }
        assert_connected(&one, &two).await;
    }
}
