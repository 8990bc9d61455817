//! System sockets: buffer sizes and address families.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ottla_handoff::run_inline;
use ottla_logging::CapturedLogs;
use tokio::runtime::Builder;

use super::*;

/// `net.core.rmem_max` on most kernels.
const DEFAULT_RMEM_MAX: usize = 212_992;

fn start_system(pki: &Pki, node: u32, socket: Socket) -> Transport {
    start_system_with(pki, node, socket, Options::default())
}

fn start_system_with(pki: &Pki, node: u32, socket: Socket, options: Options) -> Transport {
    let (clock, resolver) = (TokioClock::starting_at(EPOCH_MS), Arc::new(SystemResolver));
    let seams = Seams { socket, clock, resolver, seed: u64::from(node) };
    let config = TransportConfig {
        connect_timeout: Duration::from_secs(30),
        idle_timeout: Duration::from_secs(30),
        ..config(node)
    };
    let service = Arc::new(Echo(Arc::default()));
    Transport::start(config, &pki.credentials(node), seams, service, options).unwrap()
}

fn at(ip: IpAddr, transport: &Transport) -> Address {
    Address { host: ip.to_string(), port: transport.local_addr().unwrap().port() }
}

fn hang_guard() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn loopback(buffer_bytes: usize) -> Socket {
    Socket::bind_with_buffers((Ipv4Addr::LOCALHOST, 0).into(), buffer_bytes).unwrap()
}

#[tokio::test]
async fn a_small_buffer_is_reported_once_with_the_sysctl() {
    let logs = CapturedLogs::warnings_of("ottla_transport");
    start_system(&Pki::new(), 1, loopback(65_536)).stop().await;
    let logs = logs.text();
    assert_eq!(logs.lines().count(), 1, "{logs}");
    assert!(
        logs.contains("sysctl -w net.core.rmem_max=4194304 net.core.wmem_max=4194304"),
        "{logs}"
    );
    assert!(logs.contains("receive_bytes=65536"), "{logs}");
}

#[test]
fn a_sender_does_not_overflow_the_small_buffer_of_a_busy_peer() {
    let pki = Pki::new();
    let runtime = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (sending, receiving) = (runtime(), runtime());
    let receiver = receiving.block_on(async { start_system(&pki, 2, loopback(DEFAULT_RMEM_MAX)) });
    sending.block_on(async {
        let sender = start_system(&pki, 1, loopback(socket::BUFFER_BYTES));
        sender.learn(NodeId(2), at(Ipv4Addr::LOCALHOST.into(), &receiver));
        let mut stream = sender.open(NodeId(2), StreamClass::Replica, hang_guard()).await.unwrap();
        // Lets the sender measure the path's round-trip time, even on a loaded machine.
        for _ in 0..64 {
            stream.sender.write(&mut [Bytes::from(vec![1; 16 << 10])]).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
        for _ in 0..7 {
            // Keeps the receiver's only thread from reading its socket during the burst.
            receiving.spawn(async { std::thread::sleep(Duration::from_millis(30)) });
            stream.sender.write(&mut [Bytes::from(vec![1; 1 << 20])]).await.unwrap();
            sleep(Duration::from_millis(50)).await;
        }
        stream.sender.finish();
        assert_eq!(stream.receiver.read_frame(100).await.unwrap().unwrap(), (8 << 20).to_string());
        assert_eq!(sender.traffic()[&(NodeId(2), Lane::Bulk)].lost_packets, 0);
    });
}

#[tokio::test]
async fn leaders_learn_how_many_of_them_share_a_small_buffer() {
    let pki = Pki::new();
    let follower = start_system(&pki, 1, loopback(65_536));
    let (mut leaders, mut streams) = (Vec::new(), Vec::new());
    for node in 2..=6 {
        let leader = start_system(&pki, node, loopback(socket::BUFFER_BYTES));
        follower.learn(NodeId(node), at(Ipv4Addr::LOCALHOST.into(), &leader));
        streams
            .push(follower.open(NodeId(node), StreamClass::Replica, hang_guard()).await.unwrap());
        leaders.push(leader.shared().traffic.connections().remove(0));
    }
    let mut pipes = Vec::new();
    for (leader, (_, dialed)) in leaders.iter().zip(follower.shared().dialed_bulk_connections()) {
        pipes.push(StreamSender::new(leader.open_uni().await.unwrap()));
        tokio::spawn(async move {
            let mut pipe = StreamReceiver::new(dialed.accept_uni().await.unwrap());
            while let Ok(Some(_)) = pipe.read(usize::MAX).await {}
        });
    }
    let (deadline, block) = (hang_guard(), Bytes::from(vec![1; 64 << 10]));
    while leaders.iter().any(|leader| congestion::reported_senders(leader) != Some(5)) {
        assert!(Instant::now() < deadline, "the follower has not reported five senders");
        for pipe in &mut pipes {
            pipe.write(&mut [block.clone()]).await.unwrap();
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_receives_merged_ethernet_datagrams_intact() {
    let pki = Pki::new();
    let [follower, leader] = [1, 2].map(|node| {
        let options = Options { datagram_max_bytes: Some(mtu::ETHERNET), ..Options::default() };
        start_system_with(&pki, node, loopback(socket::BUFFER_BYTES), options)
    });
    follower.learn(NodeId(2), at(Ipv4Addr::LOCALHOST.into(), &leader));
    let mut stream = follower.open(NodeId(2), StreamClass::Replica, hang_guard()).await.unwrap();
    // After its response, the leader has registered the connection.
    stream.sender.finish();
    stream.receiver.read_frame(100).await.unwrap();
    let accepted = leader.shared().traffic.connections().remove(0);
    let (_, dialed) = follower.shared().dialed_bulk_connections().remove(0);
    let reader = tokio::spawn(run_inline(async move {
        StreamReceiver::new(dialed.accept_uni().await.unwrap()).read_frame(usize::MAX).await
    }));
    let frame = Bytes::from((0..251).collect::<Vec<u8>>().repeat(32 << 10));
    let mut sender = StreamSender::new(accepted.open_uni().await.unwrap());
    sender.write_frame(&mut [frame.clone()]).await.unwrap();
    let received = tokio::time::timeout_at(hang_guard(), reader).await.unwrap().unwrap();
    assert!(received.unwrap() == Some(frame), "the frame has changed");
}

#[tokio::test]
async fn an_empty_host_serves_both_address_families() {
    let pki = Pki::new();
    let both = start_system(&pki, 1, Socket::bind_host("", 0).unwrap());
    for (node, ip) in [(2, IpAddr::from(Ipv4Addr::LOCALHOST)), (3, Ipv6Addr::LOCALHOST.into())] {
        let socket = match Socket::bind((ip, 0).into()) {
            // This machine has no IPv6, so the IPv4 half has tested the fallback.
            Err(_) if ip.is_ipv6() => continue,
            socket => socket.unwrap(),
        };
        let peer = start_system(&pki, node, socket);
        assert_eq!(peer.discover(&at(ip, &both), hang_guard()).await.unwrap().node_id, NodeId(1));
        let found = both.discover(&at(ip, &peer), hang_guard()).await.unwrap();
        assert_eq!(found.remote, peer.local_addr().unwrap());
    }
}
