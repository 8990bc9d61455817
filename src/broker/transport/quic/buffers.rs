//! The buffers that a socket is read into.
//!
//! A large message is decrypted in the buffer that received it, which is reused once its packets are
//! consumed. A small one is copied, so that no packet holds much more memory than its message has.

use std::io::IoSliceMut;

use bytes::BytesMut;
use quinn::udp::{BATCH_SIZE, RecvMeta};

/// The target size of one read. Its packets are decrypted while they are in the processor's cache,
/// and are acknowledged together.
const READ_BYTES: usize = 256 << 10;

pub(super) struct Buffers {
    /// One for each message of a read. One that was given away is shorter than `slot_bytes`.
    slots: [BytesMut; BATCH_SIZE],
    slot_bytes: usize,
    metas: [RecvMeta; BATCH_SIZE],
    /// The size of the largest recent message. It is one datagram if the kernel merges none.
    message_bytes: usize,
    /// For the meter.
    pub(super) steps: u32,
}

/// The outcome of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Filled {
    pub(super) messages: usize,
    /// A read that returns fewer messages than it could has emptied the socket.
    pub(super) is_drained: bool,
}

impl Buffers {
    /// For messages of up to `slot_bytes`.
    pub(super) fn new(slot_bytes: usize) -> Self {
        let slots = std::array::from_fn(|_| BytesMut::zeroed(slot_bytes));
        let metas = [RecvMeta::default(); BATCH_SIZE];
        Self { slots, slot_bytes, metas, message_bytes: 0, steps: 0 }
    }

    /// Calls `read`, which returns the number of messages.
    pub(super) fn fill(
        &mut self,
        read: impl FnOnce(&mut [IoSliceMut<'_>], &mut [RecvMeta]) -> usize,
    ) -> Filled {
        let wanted = (READ_BYTES / self.message_bytes.max(1)).clamp(1, BATCH_SIZE);
        for slot in self.slots[..wanted].iter_mut().filter(|slot| slot.len() < self.slot_bytes) {
            if slot.try_reclaim(self.slot_bytes) {
                slot.resize(self.slot_bytes, 0);
            } else {
                *slot = BytesMut::zeroed(self.slot_bytes);
            }
        }
        let mut slices = self.slots.each_mut().map(|slot| IoSliceMut::new(slot));
        let messages = read(&mut slices[..wanted], &mut self.metas[..wanted]);
        // It decays slowly, because acknowledgements arrive between the bursts.
        let decayed = self.message_bytes - self.message_bytes / 64;
        let sizes = self.metas[..messages].iter().map(|meta| meta.len);
        self.message_bytes = sizes.fold(decayed, usize::max);
        Filled { messages, is_drained: messages < wanted }
    }

    /// Message `index` of the last read.
    pub(super) fn take(&mut self, index: usize) -> (RecvMeta, BytesMut) {
        let (meta, slot) = (self.metas[index], &mut self.slots[index]);
        if meta.len < self.slot_bytes / 2 {
            return (meta, BytesMut::from(&slot[..meta.len]));
        }
        slot.truncate(meta.len);
        (meta, slot.split())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT_BYTES: usize = 64 << 10;

    /// Reads one message of `bytes`. Also returns the address that it was read to.
    fn read(buffers: &mut Buffers, bytes: usize, fill: u8) -> (BytesMut, *const u8) {
        let mut address = std::ptr::null();
        buffers.fill(|slices, metas| {
            assert!(slices.iter().all(|slice| slice.len() == SLOT_BYTES));
            slices[0][..bytes].fill(fill);
            (address, metas[0].len) = (slices[0].as_ptr(), bytes);
            1
        });
        (buffers.take(0).1, address)
    }

    #[test]
    fn a_large_message_keeps_its_buffer_until_it_is_dropped_and_a_small_one_is_copied() {
        let mut buffers = Buffers::new(SLOT_BYTES);
        let (small, first) = read(&mut buffers, 1_452, 1);
        assert_ne!(small.as_ptr(), first);
        let (large, _) = read(&mut buffers, 60_000, 2);
        assert_eq!(large.as_ptr(), first);
        let (next, second) = read(&mut buffers, SLOT_BYTES, 3);
        assert!(small == vec![1; 1_452] && large == vec![2; 60_000] && second != first);
        drop(next);
        assert_eq!(read(&mut buffers, 60_000, 4).1, second);
    }

    #[test]
    fn a_read_takes_fewer_messages_while_they_are_large() {
        let mut buffers = Buffers::new(SLOT_BYTES);
        read(&mut buffers, SLOT_BYTES, 1);
        let filled = buffers.fill(|slices, _| slices.len());
        assert_eq!(filled, Filled { messages: 4.min(BATCH_SIZE), is_drained: false });
    }
}
