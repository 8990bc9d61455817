//! The file source's offset: Kafka's `position`, and a fingerprint of the file that it refers to.

use ottla_connect_api::{Error, Result, SourceOffset};

const POSITION: &str = "position";
const FINGERPRINT: &str = "ottla.fingerprint";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint {
    /// Without the device, which differs between the workers that mount a shared file system.
    pub(super) inode: u64,
    /// The CRC-32 of the file's first bytes and of the last ones before the position.
    pub(super) checksum: u32,
    /// The file's modification time when it was read. Files created later hold later lines.
    pub(super) modified_ns: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Offset {
    /// The file position after the last line returned.
    pub(super) position: u64,
    /// `None` if a user, Kafka's connector or release 0.2.0 wrote the offset.
    pub(super) fingerprint: Option<Fingerprint>,
}

impl Offset {
    pub(super) fn decode(offset: &SourceOffset) -> Result<Self> {
        let position = offset.get(POSITION).and_then(|it| u64::try_from(it.as_i64()?).ok());
        let position = position.ok_or_else(|| {
            Error::fatal("the offset's 'position' must be a non-negative integer")
        })?;
        let Some(text) = offset.get(FINGERPRINT) else {
            return Ok(Self { position, fingerprint: None });
        };
        let parse = || {
            let [at, inode, checksum, modified_ns] =
                text.as_str()?.split(':').collect::<Vec<_>>().try_into().ok()?;
            let fingerprint = Fingerprint {
                inode: inode.parse().ok()?,
                checksum: checksum.parse().ok()?,
                modified_ns: modified_ns.parse().ok()?,
            };
            // A user who changes only the position means the current file.
            Some((at.parse::<u64>().ok()? == position).then_some(fingerprint))
        };
        let fingerprint = parse().ok_or_else(|| {
            Error::fatal(format!("the offset's '{FINGERPRINT}' is malformed; leave it out"))
        })?;
        Ok(Self { position, fingerprint })
    }

    /// Whether they differ at most in the modification time, which alone is not worth a commit.
    pub(super) fn is_same_place(&self, other: &Self) -> bool {
        let place = |it: &Self| (it.position, it.fingerprint.map(|it| (it.inode, it.checksum)));
        place(self) == place(other)
    }

    pub(super) fn encode(&self) -> SourceOffset {
        let Self { position, fingerprint } = *self;
        let mut offset = SourceOffset::from_iter([(POSITION.into(), position.into())]);
        if let Some(Fingerprint { inode, checksum, modified_ns }) = fingerprint {
            let text = format!("{position}:{inode}:{checksum}:{modified_ns}");
            offset.insert(FINGERPRINT.into(), text.into());
        }
        offset
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let decode = |json: serde_json::Value| Offset::decode(json.as_object().unwrap());
        let fingerprint = Some(Fingerprint { inode: u64::MAX, checksum: 7, modified_ns: 9 });
        let offset = Offset { position: 4, fingerprint };
        let mut stored = json!({"position": 4, "ottla.fingerprint": "4:18446744073709551615:7:9"});
        assert_eq!((json!(offset.encode()), decode(stored.clone())), (stored.clone(), Ok(offset)));
        stored["position"] = json!(5);
        assert_eq!(decode(stored), Ok(Offset { position: 5, fingerprint: None }));
        assert!(decode(json!({"position": 4, "ottla.fingerprint": "4:1"})).is_err());
    }
}
