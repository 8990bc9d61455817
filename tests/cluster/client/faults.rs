//! A client whose responses the test can lose.

use std::{io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use ottla_client::{Client, ClientConfig, Connect, Stream, TcpConnect};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    sync::watch,
};

use crate::common::{LONG, TestNode};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// The next response to this API is lost, and the network then fails.
    Armed(ApiKey),
    Disconnected,
}

/// Relays a client's connections.
#[derive(Debug, Clone)]
pub(super) struct Network(watch::Sender<Fault>);

impl Network {
    pub(super) fn client(node: &TestNode) -> (Self, Client) {
        let network = Self(watch::Sender::new(Fault::None));
        let config = ClientConfig {
            bootstrap: vec![node.address.to_string()],
            operation_timeout: LONG / 2,
            backoff_max: Duration::from_millis(50),
            ..ClientConfig::default()
        };
        (network.clone(), Client::new(config, Arc::new(network)).unwrap())
    }

    /// Lets the broker handle the next `api` request, but disconnects before the response arrives.
    pub(super) fn fail_after(&self, api: ApiKey) {
        self.0.send_replace(Fault::Armed(api));
    }

    pub(super) async fn disconnected(&self) {
        self.0.subscribe().wait_for(|fault| *fault == Fault::Disconnected).await.unwrap();
    }

    pub(super) fn heal(&self) {
        self.0.send_replace(Fault::None);
    }

    async fn relay(self, mut client: DuplexStream, mut broker: Box<dyn Stream>) -> io::Result<()> {
        loop {
            let request = read_frame(&mut client).await?;
            if *self.0.borrow() == Fault::Disconnected {
                return Ok(());
            }
            broker.write_all(&request).await?;
            let response = read_frame(&mut broker).await?;
            let api = ApiKey::try_from(i16::from_be_bytes([request[4], request[5]])).unwrap();
            if *self.0.borrow() == Fault::Armed(api) {
                self.0.send_replace(Fault::Disconnected);
                return Ok(());
            }
            client.write_all(&response).await?;
        }
    }
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    let mut frame = length.to_be_bytes().to_vec();
    frame.resize(4 + length as usize, 0);
    stream.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}

impl Connect for Network {
    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let broker = TcpConnect.connect(host, port).await?;
            let (near, far) = tokio::io::duplex(64 << 10);
            tokio::spawn(self.clone().relay(far, broker));
            Ok(Box::new(near) as Box<dyn Stream>)
        })
    }
}
