//! The transactional batches of a Produce request (KIP-890).
//!
//! A batch that opens a transaction in its partition waits for the coordinator. From Produce version 12
//! the coordinator adds the partition to the transaction; for older versions it verifies that the
//! client has added it. One call covers all partitions of the request.

use std::sync::Arc;

use kafka_protocol::messages::ProduceRequest;
use ottla_channels::txn_channel::{Registration, TxnChannel};
use ottla_core::{
    base::{ProducerEpoch, ProducerId},
    config::TransactionConfig,
    protocol::{
        ResponseError, StrBytes,
        batch::{Batch, Header},
    },
    security::{Operation, Resource},
};
use ottla_metadata::ConfigResource;
use ottla_replication::{Acks, Partition, TxnGuard, TxnProtocol};
use tokio::sync::oneshot;

use super::produce::Outcome;
use crate::pipeline::{error::WireError, request::RequestContext};

/// The first Produce version whose clients know `TRANSACTION_ABORTABLE`.
const ABORTABLE_VERSION: i16 = 11;
/// The first Produce version that adds partitions to the transaction.
const IMPLICIT_VERSION: i16 = 12;

/// The transaction that a request writes to.
pub(crate) struct Transaction<'a> {
    context: &'a RequestContext,
    channel: &'a TxnChannel,
    id: StrBytes,
    producer: (ProducerId, ProducerEpoch),
    waiting: Vec<Waiting>,
}

/// A batch that waits for the coordinator.
struct Waiting {
    /// Its position among the request's partitions.
    slot: usize,
    partition: Arc<Partition>,
    guard: TxnGuard,
    acks: Acks,
}

impl<'a> Transaction<'a> {
    /// `None` if the request has no transactional batch. An error applies to the whole request.
    pub(crate) fn of(
        context: &'a RequestContext,
        request: &ProduceRequest,
    ) -> Result<Option<Self>, WireError> {
        let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
        let headers = partitions.filter_map(|data| Header::parse(data.records.as_deref()?).ok());
        let transactional = headers.filter(Header::is_transactional);
        let mut producers = transactional.map(|header| (header.producer_id, header.producer_epoch));
        let Some(producer) = producers.next() else { return Ok(None) };
        let channel = context.transactions()?;
        let Some(id) = &request.transactional_id else {
            let message = "a request with transactional batches needs a transactional id";
            return Err(WireError::new(ResponseError::TransactionalIdAuthorizationFailed, message));
        };
        context.authorize(Operation::Write, Resource::transactional_id(id))?;
        if producers.any(|other| other != producer) {
            let message =
                "all transactional batches of a request must have one producer id and epoch";
            return Err(WireError::new(ResponseError::InvalidProducerIdMapping, message));
        }
        Ok(Some(Self { context, channel, id: id.0.clone(), producer, waiting: Vec::new() }))
    }

    /// Appends `batch` if its transaction is open in the partition. Otherwise the returned outcome is
    /// a placeholder, and [`Self::register`] returns the one for `slot`.
    pub(crate) fn append(
        &mut self,
        slot: usize,
        partition: Arc<Partition>,
        batch: Batch,
        acks: Acks,
    ) -> Result<Outcome, WireError> {
        let guard = partition.guard_transaction(batch, self.protocol());
        let guard = guard.map_err(|error| WireError::from(&error))?;
        if !guard.needs_coordinator() {
            return Ok(partition.append_guarded(guard, self.context.carrier.clone(), acks));
        }
        self.waiting.push(Waiting { slot, partition, guard, acks });
        Ok(oneshot::channel().1)
    }

    /// Contacts the coordinator, and appends the waiting batches that it confirms.
    pub(crate) async fn register(self) -> Vec<(usize, Result<(ProducerId, Outcome), WireError>)> {
        let results = self.call_coordinator().await;
        let Self { context, producer: (producer_id, _), waiting, .. } = self;
        let finish = |(waiting, result): (Waiting, Result<(), ResponseError>)| {
            let Waiting { slot, partition, guard, acks } = waiting;
            if let Err(code) = result {
                if is_transient(code) {
                    partition.note_rejected(std::slice::from_ref(guard.batch().bytes()));
                }
                return (slot, Err(produce_error(code, context.version)));
            }
            let outcome = partition.append_guarded(guard, context.carrier.clone(), acks);
            (slot, Ok((producer_id, outcome)))
        };
        waiting.into_iter().zip(results).map(finish).collect()
    }

    async fn call_coordinator(&self) -> Vec<Result<(), ResponseError>> {
        let verify_only = self.protocol() == TxnProtocol::Explicit;
        if self.waiting.is_empty() || !is_verified(self.context) {
            return vec![Ok(()); self.waiting.len()];
        }
        let mut partitions = Vec::with_capacity(self.waiting.len());
        for Waiting { partition, .. } in &self.waiting {
            partitions.push((&**partition.topic(), partition.id().partition.0));
        }
        let (producer_id, producer_epoch) = self.producer;
        let registration = Registration {
            principal: self.context.caller.principal.as_str(),
            transactional_id: &self.id,
            producer_id,
            producer_epoch,
            partitions: &partitions,
            verify_only,
        };
        self.channel.register(registration).await
    }

    const fn protocol(&self) -> TxnProtocol {
        if self.context.version >= IMPLICIT_VERSION {
            TxnProtocol::Implicit
        } else {
            TxnProtocol::Explicit
        }
    }
}

/// Whether a batch of this Produce request needs the coordinator to open a transaction in its partition.
pub(crate) fn is_verified(context: &RequestContext) -> bool {
    context.version >= IMPLICIT_VERSION || verifies_partitions(context)
}

/// The current value of `transaction.partition.verification.enable`.
pub(crate) fn verifies_partitions(context: &RequestContext) -> bool {
    let image = context.image();
    let own = image.config(&ConfigResource::broker(context.node_id()));
    let cluster_default = image.config(&ConfigResource::all_brokers());
    TransactionConfig::resolve(context.node.layers(&own, &cluster_default)).verify_partitions
}

/// Whether the producer is to send the batch again after this error from the coordinator.
const fn is_transient(code: ResponseError) -> bool {
    use ResponseError as E;
    matches!(
        code,
        E::ConcurrentTransactions
            | E::NetworkException
            | E::RequestTimedOut
            | E::NotCoordinator
            | E::CoordinatorNotAvailable
            | E::CoordinatorLoadInProgress
    )
}

/// Translates the coordinator's error into one that clients of this Produce version handle.
fn produce_error(code: ResponseError, version: i16) -> WireError {
    use ResponseError as E;
    let not_added = "the partition is not part of an ongoing transaction: abort it and retry";
    match code {
        E::ConcurrentTransactions if version >= IMPLICIT_VERSION => code.into(),
        // Clients retry after this code, without a metadata refresh.
        _ if is_transient(code) => WireError::new(
            E::NotEnoughReplicas,
            format!("cannot confirm the transaction with its coordinator ({code}): retry"),
        ),
        E::ProducerFenced => WireError::new(
            E::InvalidProducerEpoch,
            "the transaction timed out or has ended, or a newer producer uses its transactional id",
        ),
        E::TransactionAbortable if version >= ABORTABLE_VERSION => WireError::new(code, not_added),
        E::TransactionAbortable | E::InvalidTxnState => {
            WireError::new(E::InvalidTxnState, not_added)
        }
        _ => code.into(),
    }
}
