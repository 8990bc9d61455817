//! The rule for a value that its target cannot hold: the record is a bad record, unless the config
//! names the loss.

use std::fmt::Display;

use ottla_data::api::{Loss, LossRule};

use super::{Error, Importance, Key, KeyType, RawConfig, Result};

/// A way to change a value so that its target can hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lossy {
    /// A number loses digits. This never covers an overflow.
    RoundNumbers,
    /// A time loses a fraction of a second, or its time of day.
    TruncateTimes,
    /// A time loses its zone or offset.
    DropZones,
    /// Text loses invalid or unsupported characters, or binary data becomes text.
    ReplaceText,
    /// A field, property or element is left out or overwritten.
    DropFields,
    /// A value that the target's type does not have, such as a zero date or NaN, becomes null.
    ReplaceWithNull,
    /// The changes that a MySQL foreign key passes on to a table have no records.
    DropCascades,
}

impl Lossy {
    /// The mode in a config.
    pub const fn name(self) -> &'static str {
        MODES[self as usize].1
    }
}

const MODES: [(Lossy, &str); 7] = [
    (Lossy::RoundNumbers, "round_numbers"),
    (Lossy::TruncateTimes, "truncate_times"),
    (Lossy::DropZones, "drop_zones"),
    (Lossy::ReplaceText, "replace_text"),
    (Lossy::DropFields, "drop_fields"),
    (Lossy::ReplaceWithNull, "replace_with_null"),
    (Lossy::DropCascades, "drop_cascades"),
];

/// The losses that a connector's config allows. The default allows none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LossyModes([bool; MODES.len()]);

impl LossyModes {
    pub const KEY: &str = "ottla.lossy.modes";

    /// The key's definition, which every connector has.
    pub fn key() -> Key {
        let doc = "The losses that the connector may cause. Without the matching one, a value that \
                   its target cannot hold makes a bad record.";
        Key::new(Self::KEY, KeyType::List, doc).importance(Importance::Medium).check(|list| {
            let known = MODES.map(|(_, name)| name);
            match names(list).find(|name| !known.contains(name)) {
                Some(name) => Err(format!("'{name}' is not one of {}", known.join(", "))),
                None => Ok(()),
            }
        })
    }

    pub fn new(config: &RawConfig) -> Self {
        Self(MODES.map(|(_, name)| Self::listed(config).any(|listed| listed == name)))
    }

    /// The names in the config's list.
    pub fn listed(config: &RawConfig) -> impl Iterator<Item = &str> {
        names(config.get(Self::KEY).map_or("", String::as_str))
    }

    pub const fn allows(self, loss: Lossy) -> bool {
        self.0[loss as usize]
    }

    /// Returns the error of a bad record, unless the config allows `loss`. `cause` names the field
    /// and what it would lose. It must not quote the value, which may be hidden from its readers.
    pub fn require(self, loss: Lossy, cause: impl Display) -> Result<()> {
        if self.allows(loss) {
            return Ok(());
        }
        let name = loss.name();
        Err(Error::Data(format!("{cause}; to accept that loss, add {name} to {}", Self::KEY)))
    }
}

fn names(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// Makes a loss in a conversion a bad record, unless `modes` allow it.
pub fn loss_rule(modes: LossyModes) -> LossRule {
    Box::new(move |loss, cause| {
        let mode = match loss {
            Loss::RoundedNumber => Lossy::RoundNumbers,
            Loss::TruncatedTime => Lossy::TruncateTimes,
            Loss::ReplacedText => Lossy::ReplaceText,
            Loss::DroppedField => Lossy::DropFields,
        };
        modes.require(mode, cause)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_losses_are_allowed() {
        for (named, name) in MODES {
            let modes = LossyModes::new(&[(LossyModes::KEY.into(), format!(" {name} ,"))].into());
            for (loss, name) in MODES {
                let error =
                    format!("x is lost; to accept that loss, add {name} to ottla.lossy.modes");
                let expected = if loss == named { Ok(()) } else { Err(Error::Data(error)) };
                assert_eq!(modes.require(loss, "x is lost"), expected);
            }
        }
    }

    #[test]
    fn each_loss_needs_its_own_mode() {
        let all = [
            (Loss::RoundedNumber, "round_numbers"),
            (Loss::TruncatedTime, "truncate_times"),
            (Loss::ReplacedText, "replace_text"),
            (Loss::DroppedField, "drop_fields"),
        ];
        for (named, mode) in all {
            let rule = loss_rule(LossyModes::new(&[(LossyModes::KEY.into(), mode.into())].into()));
            for (loss, _) in all {
                assert_eq!(rule(loss, "cause").is_ok(), loss == named, "{loss:?} {mode}");
            }
        }
    }
}
