//! Scalars that carry what their type cannot hold, from one converter's read to another's write.
//!
//! Such a scalar is an array of a mark, its ordinary value and the detail. The mark is recognized by
//! its address, so no payload can imitate it.

use std::mem;

use bytes::Bytes;

use super::Value;

/// The parameter of a Protobuf primitive whose field tells an unset value from zero. A derived field
/// with it has the label `optional`, or is a wrapper even if it is a `uint64`.
pub const PRESENCE: &str = "ottla.presence";

/// The parameter with the `logicalType` of an Avro type that has no Connect equivalent, such as
/// `timestamp-micros`.
pub const LOGICAL_TYPE: &str = "ottla.logical.type";

static MARK: [u8; 1] = [0];

impl Value {
    /// The detail of a Protobuf time is an `Int32` with its nanoseconds below a millisecond. That of
    /// a JSON `Float64` is a `String` with its text.
    #[must_use]
    pub fn with_detail(self, detail: Self) -> Self {
        Self::Array(vec![Self::Bytes(Bytes::from_static(&MARK)), self, detail])
    }

    /// The ordinary value and the detail, if it has one.
    #[must_use]
    pub fn detail(&self) -> Option<(&Self, &Self)> {
        let Self::Array(items) = self else { return None };
        match &items[..] {
            [Self::Bytes(mark), value, detail] if mark.as_ptr() == MARK.as_ptr() => {
                Some((value, detail))
            }
            _ => None,
        }
    }

    /// Removes the details at every depth. Returns whether there was one.
    pub fn remove_details(&mut self) -> bool {
        let has_detail = self.detail().is_some();
        let mut has_removed = has_detail;
        match self {
            Self::Array(items) if has_detail => *self = mem::take(&mut items[1]),
            Self::Array(items) | Self::Struct(items) => {
                items.iter_mut().for_each(|item| has_removed |= item.remove_details());
            }
            Self::Map(entries) => {
                for (key, value) in entries {
                    has_removed |= key.remove_details() | value.remove_details();
                }
            }
            _ => {}
        }
        has_removed
    }
}
