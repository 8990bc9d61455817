//! A proxy on loopback between the nodes, and between them and clients. It needs no rights.
//!
//! Each node listens on an address of 127.0.0.0/8 of its own, and tells others an address of the
//! proxy, its front, which is its seed as well. What nodes send each other arrives there as
//! datagrams ([`datagrams`]), each of which fares as a packet does. What clients send arrives as
//! bytes of a connection ([`streams`]), which take longer, or do not get through while a link is
//! cut; they are not lost, doubled or out of order, as TCP would make good for that.
//!
//! The operator endpoint and the Schema Registry are reached directly, without faults.

mod datagrams;
pub(super) mod store;
mod streams;

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    sync::Arc,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::task::JoinSet;

use super::{NetworkError, Place, links::Links};

/// In how many networks addresses and ports are looked for that nobody has.
const ATTEMPTS: usize = 8;
/// The first of a network's ports; below those that the system gives to outgoing connections, so
/// that none of these has the port of a node which does not run.
const PORTS: std::ops::Range<u16> = 16_000..32_000;
/// How far a front's address is from its node's.
const FRONT: u8 = 128;

/// Ends when it is dropped.
pub(super) struct Proxy {
    places: BTreeMap<u32, Place>,
    _tasks: JoinSet<()>,
}

/// Where the proxy stands for a node.
struct Front {
    clients: TcpListener,
    nodes: UdpSocket,
}

impl Proxy {
    /// Must be called within a tokio runtime.
    pub(super) fn new(count: u32, links: &Arc<Links>, seed: u64) -> Result<Self, NetworkError> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut failed = io::Error::from(io::ErrorKind::NotFound);
        // Not from `seed`, or concurrent runs with the same one would compete for the same addresses.
        let mut addresses: SmallRng = rand::make_rng();
        for _ in 0..ATTEMPTS {
            let prefix = [127, addresses.random_range(1..=254), addresses.random_range(1..=254)];
            let port = addresses.random_range(PORTS);
            let places: BTreeMap<_, _> =
                (1..=count).map(|node| (node, place(prefix, port, node))).collect();
            match Self::at(places, links, &mut rng) {
                Ok(proxy) => return Ok(proxy),
                Err(error) => failed = error,
            }
        }
        Err(NetworkError::Proxy { attempts: ATTEMPTS, source: failed })
    }

    fn at(
        places: BTreeMap<u32, Place>,
        links: &Arc<Links>,
        rng: &mut SmallRng,
    ) -> io::Result<Self> {
        let mut fronts = BTreeMap::new();
        for (node, place) in &places {
            // Claimed first, so that no probe below occupies a port of another proxy's node.
            let clients = TcpListener::bind((place.told, place.kafka))?;
            let nodes = UdpSocket::bind((place.told, place.cluster))?;
            // The node binds these when it starts, so they must be free.
            for port in [place.kafka, place.http, place.registry] {
                drop(TcpListener::bind((place.host, port))?);
            }
            drop(UdpSocket::bind((place.host, place.cluster))?);
            fronts.insert(*node, Front { clients, nodes });
        }
        let mut tasks = JoinSet::new();
        let mut sockets = BTreeMap::new();
        for (node, Front { clients, nodes }) in fronts {
            clients.set_nonblocking(true)?;
            let clients = tokio::net::TcpListener::from_std(clients)?;
            sockets.insert(node, datagrams::socket(nodes)?);
            let to = SocketAddr::from((places[&node].host, places[&node].kafka));
            let rng = SmallRng::seed_from_u64(rng.random());
            tasks.spawn(streams::serve(clients, node, to, Arc::clone(links), rng));
        }
        let nodes = places.iter().map(|(node, at)| (*node, (at.host, at.cluster).into())).collect();
        datagrams::serve(&sockets, &nodes, links, rng, &mut tasks)?;
        Ok(Self { places, _tasks: tasks })
    }

    pub(super) fn place(&self, node: u32) -> Place {
        self.places[&node]
    }
}

fn place([a, b, c]: [u8; 3], port: u16, node: u32) -> Place {
    let node = node as u8;
    let address = |last| Ipv4Addr::new(a, b, c, last).into();
    Place {
        host: address(node),
        told: address(FRONT + node),
        kafka: port,
        cluster: port + 1,
        http: port + 2,
        registry: port + 3,
    }
}

#[cfg(test)]
mod tests {
    //! Two nodes that are only sockets, and clients of one of them.

    use std::{collections::BTreeMap, time::Duration};

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream, UdpSocket},
        time::{Instant, sleep, timeout},
    };

    use crate::network::{CLIENTS, Conditions, Network, NetworkKind, Place};

    const CUT: Conditions = Conditions {
        cut: true,
        lose: 0.0,
        duplicate: 0.0,
        reorder: 0.0,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
    };
    /// For how long nothing is heard that could have come long since.
    const SILENCE: Duration = Duration::from_millis(100);

    async fn network() -> Network {
        Network::new(NetworkKind::Proxy, 2, 7).await.unwrap()
    }

    /// A node's socket, and where others find it.
    async fn node(network: &Network, node: u32) -> (UdpSocket, (std::net::IpAddr, u16)) {
        let Place { host, told, cluster, .. } = network.place(node);
        (UdpSocket::bind((host, cluster)).await.unwrap(), (told, cluster))
    }

    /// What arrives next.
    async fn heard(socket: &UdpSocket) -> (Vec<u8>, std::net::SocketAddr) {
        let mut buffer = [0; 100];
        let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
        (buffer[..length].to_vec(), from)
    }

    /// Sends `count` datagrams, each of which has fared one way or the other at the end. Returns how
    /// many were passed, all of which `receiver` has got, and how many lost.
    async fn sent(
        network: &Network,
        count: u64,
        (sender, to): (&UdpSocket, (std::net::IpAddr, u16)),
        receiver: &UdpSocket,
    ) -> (u64, u64) {
        let before = network.packets();
        for _ in 0..count {
            let (passed, lost) = network.packets();
            sender.send_to(b"datagram", to).await.unwrap();
            while network.packets() == (passed, lost) {
                sleep(Duration::from_millis(1)).await;
            }
            for _ in passed..network.packets().0 {
                heard(receiver).await;
            }
        }
        let after = network.packets();
        (after.0 - before.0, after.1 - before.1)
    }

    #[tokio::test]
    async fn a_node_sees_another_at_one_address_whoever_begins() {
        let network = network().await;
        let (one, told_one) = node(&network, 1).await;
        let (two, told_two) = node(&network, 2).await;
        // Of whom nobody knows anything.
        let stranger = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        stranger.send_to(b"stranger", told_two).await.unwrap();
        one.send_to(b"question", told_two).await.unwrap();
        let (said, from) = heard(&two).await;
        assert_eq!(said, b"question");
        assert_eq!(from.ip(), told_one.0);
        two.send_to(b"answer", from).await.unwrap();
        assert_eq!(heard(&one).await, (b"answer".to_vec(), told_two.into()));
        two.send_to(b"another", told_one).await.unwrap();
        let (said, from) = heard(&one).await;
        assert_eq!(said, b"another");
        assert_eq!(from.ip(), told_two.0);
        while network.packets().0 < 3 {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(network.packets(), (3, 0));
    }

    #[tokio::test]
    async fn as_many_datagrams_are_lost_as_told_and_in_one_direction() {
        let network = network().await;
        let (one, told_one) = node(&network, 1).await;
        let (two, told_two) = node(&network, 2).await;
        let lossy = Conditions { cut: false, lose: 0.2, ..CUT };
        network.set(BTreeMap::from([((1, 2), lossy)]));
        let (passed, lost) = sent(&network, 500, (&one, told_two), &two).await;
        assert_eq!(passed + lost, 500);
        assert!((60..140).contains(&lost), "{lost}");
        assert_eq!(sent(&network, 100, (&two, told_one), &one).await, (100, 0));
    }

    #[tokio::test]
    async fn a_cut_in_one_direction_leaves_the_other() {
        let network = network().await;
        let (one, told_one) = node(&network, 1).await;
        let (two, told_two) = node(&network, 2).await;
        network.set(BTreeMap::from([((1, 2), CUT)]));
        assert_eq!(sent(&network, 10, (&one, told_two), &two).await, (0, 10));
        assert_eq!(sent(&network, 10, (&two, told_one), &one).await, (10, 0));
        network.set(BTreeMap::new());
        assert_eq!(sent(&network, 10, (&one, told_two), &two).await, (10, 0));
    }

    /// A connection of a client, as its node has it, and the client's.
    async fn connected(network: &Network) -> (TcpStream, TcpStream) {
        let Place { host, told, kafka, .. } = network.place(1);
        let listener = TcpListener::bind((host, kafka)).await.unwrap();
        let client = TcpStream::connect((told, kafka)).await.unwrap();
        (listener.accept().await.unwrap().0, client)
    }

    async fn read(stream: &mut TcpStream) -> [u8; 4] {
        let mut read = [0; 4];
        stream.read_exact(&mut read).await.unwrap();
        read
    }

    #[tokio::test]
    async fn bytes_wait_for_the_end_of_a_cut_and_pass_the_other_way() {
        let network = network().await;
        let (mut server, mut client) = connected(&network).await;
        network.set(BTreeMap::from([((1, CLIENTS), CUT)]));
        client.write_all(b"asks").await.unwrap();
        assert_eq!(&read(&mut server).await, b"asks");
        server.write_all(b"says").await.unwrap();
        // That it is gone is said over the link that is cut.
        drop(server);
        assert!(timeout(SILENCE, client.readable()).await.is_err());
        network.set(BTreeMap::new());
        assert_eq!(&read(&mut client).await, b"says");
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_connection_is_passed_on_when_no_direction_is_cut() {
        let network = network().await;
        let Place { host, told, kafka, .. } = network.place(1);
        let listener = TcpListener::bind((host, kafka)).await.unwrap();
        network.set(BTreeMap::from([((1, CLIENTS), CUT)]));
        let mut client = TcpStream::connect((told, kafka)).await.unwrap();
        client.write_all(b"asks").await.unwrap();
        assert!(timeout(SILENCE, listener.accept()).await.is_err());
        network.set(BTreeMap::new());
        let (mut server, _) = listener.accept().await.unwrap();
        assert_eq!(&read(&mut server).await, b"asks");
    }

    /// Sends numbers over a link with delay and jitter, checks their order, and returns the time taken.
    async fn send_with_delay(delay: Duration) -> Duration {
        let network = network().await;
        let (mut server, mut client) = connected(&network).await;
        let slow = Conditions { cut: false, delay, jitter: delay, ..CUT };
        network.set(BTreeMap::from([((CLIENTS, 1), slow)]));
        let began = Instant::now();
        for number in 0..100_u32 {
            client.write_all(&number.to_be_bytes()).await.unwrap();
            tokio::task::yield_now().await;
        }
        for number in 0..100_u32 {
            assert_eq!(u32::from_be_bytes(read(&mut server).await), number);
        }
        began.elapsed()
    }

    #[tokio::test]
    async fn bytes_that_are_delayed_keep_their_order() {
        send_with_delay(Duration::from_millis(30)).await;
    }

    #[tokio::test]
    async fn a_connection_to_a_node_that_is_not_there_breaks_off() {
        let network = network().await;
        let Place { told, kafka, .. } = network.place(1);
        let mut client = TcpStream::connect((told, kafka)).await.unwrap();
        assert!(client.read(&mut [0]).await.is_err());
        let (server, mut client) = connected(&network).await;
        // As the system does for a process that is killed with something unread.
        server.set_zero_linger().unwrap();
        drop(server);
        assert!(client.read(&mut [0]).await.is_err());
    }

    #[tokio::test]
    async fn networks_side_by_side_have_addresses_of_their_own() {
        let (one, other) = (network().await, network().await);
        assert_ne!(one.place(1), other.place(1));
    }

    mod timed {
        use super::*;

        #[tokio::test]
        #[ignore = "asserts a duration"]
        async fn bytes_arrive_no_earlier_than_the_delay() {
            let delay = Duration::from_millis(30);
            assert!(send_with_delay(delay).await >= delay);
        }
    }
}
