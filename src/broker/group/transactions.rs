//! Offsets that are committed within a transaction.

use super::{
    Response,
    shard::{Checkpoint, GroupShard},
};
use crate::{
    coordinator::{Effects, Token},
    protocol::batch::Marker,
};

impl GroupShard {
    pub(super) fn end_transaction(
        &mut self,
        token: Token,
        marker: Marker,
        out: &mut Effects<Self>,
    ) {
        self.decided.end_transaction(marker.producer_id, marker.committed);
        out.write_marker(marker, Checkpoint(self.decided.clone()));
        out.reply(token, Response::TransactionEnded);
    }
}
