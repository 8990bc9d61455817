//! A connection for one caller that must notice every reconnect, such as a cluster link's fetcher.

use std::time::Duration;

use kafka_protocol::protocol::{Request, VersionRange};

use super::{
    codec,
    connection::{Connection, wait_for},
};
use crate::{
    cluster::{Client, choose, decode},
    error::ClientError,
};

/// Never reconnects, and closes when it is dropped. Not a stable API.
#[derive(Debug)]
pub struct DedicatedConnection {
    client: Client,
    connection: Connection,
}

impl DedicatedConnection {
    /// Connects to a broker that the client's metadata lists.
    pub async fn open(client: &Client, node: i32) -> Result<Self, ClientError> {
        Ok(Self { client: client.clone(), connection: client.unshared_connection(node).await? })
    }

    /// Whether either side has closed the connection.
    pub(crate) fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }

    /// The newest version of `R` from `min` on that both sides support.
    pub fn version<R: Request>(&self, min: i16) -> Result<i16, ClientError> {
        choose(&self.connection, codec::key_of::<R>(), VersionRange { min, ..R::VERSIONS })
    }

    /// Waits out the broker's throttle, sends the request, and waits for the response for
    /// `long_poll` plus the client's request timeout.
    pub async fn call<R: Request>(
        &self,
        request: &R,
        version: i16,
        long_poll: Duration,
    ) -> Result<R::Response, ClientError> {
        let frame = codec::encode(request, version, self.client.client_id())?;
        let mut pending = self.connection.send(frame).await?;
        let within = long_poll + self.client.config().request_timeout;
        let response = wait_for(&self.connection, &mut pending, within).await?;
        decode::<R>(&self.connection, response, version)
    }
}
