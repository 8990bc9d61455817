//! Identifies a record that a sink has read. A stored format, in the sink's destination.

use flate2::Crc;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    pub offset: i64,
    pub digest: i64,
}

impl Mark {
    /// Cheap enough for every record. Only a [`sealed`](Self::sealed) mark may be stored.
    pub fn new(offset: i64, timestamp_ms: i64, parts: [Option<&[u8]>; 2]) -> Self {
        let mut checksum = Crc::new();
        parts.into_iter().flatten().for_each(|part| checksum.update(part));
        Self { offset, digest: timestamp_ms ^ (i64::from(checksum.sum()) << 32) }
    }

    /// Without the cluster's ID, a reader of the destination could test guesses of a field that
    /// the sink has masked or left out.
    pub fn sealed(self, cluster_id: Option<&str>) -> Self {
        let Some(cluster_id) = cluster_id else { return self };
        let hash = digest(&SHA256, format!("{cluster_id} {}", self.digest).as_bytes());
        let digest = hash.as_ref()[..8].iter().fold(0, |all, it| (all << 8) | i64::from(*it));
        Self { digest, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_digest_is_stable() {
        let mark = Mark::new(4, 9, [Some(b"k"), Some(b"v")]).sealed(Some("c"));
        assert_eq!(mark, Mark { offset: 4, digest: 2_751_298_428_223_392_621 });
    }
}
