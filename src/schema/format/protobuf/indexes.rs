//! Confluent's message indexes, which select the message type at the start of a payload.
//!
//! They are a count and then one index per level of nesting, all as zigzag varints. A single zero
//! stands for the first message. The indexes count the messages of the text, so `map<>` does not
//! count and an entry message that is spelled out does.

use ottla_core::base::varint;
use prost_reflect::{FileDescriptor, MessageDescriptor};

use super::{compile::Compiled, maps::Shorthand, scan::NESTING};
use crate::format::{Parsed, PayloadError, Schema};

/// Removes the indexes from the start of `payload`, and folds them into `start`. `None` if they
/// are malformed, or if `step` rejects one.
#[inline]
pub fn read<T>(
    payload: &mut &[u8],
    start: T,
    mut step: impl FnMut(T, usize) -> Option<T>,
) -> Option<T> {
    let mut next = || usize::try_from(varint::read_long(payload).ok()?).ok();
    match next()? {
        0 => step(start, 0),
        count @ ..=NESTING => (0..count).try_fold(start, |state, _| step(state, next()?)),
        _ => None,
    }
}

/// The inverse of [`read`].
#[must_use]
pub fn write(indexes: &[usize]) -> Vec<u8> {
    let indexes = if indexes == [0] { &[] } else { indexes };
    let mut out = Vec::new();
    [indexes.len()].iter().chain(indexes).for_each(|n| varint::write_long(&mut out, *n as i64));
    out
}

/// Splits `bytes` after the indexes that they start with.
pub(crate) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = bytes;
    read(&mut rest, (), |(), _| Some(()))?;
    Some(bytes.split_at(bytes.len() - rest.len()))
}

/// The message that `indexes` select.
pub(super) fn select(schema: &Compiled, indexes: &[usize]) -> Option<MessageDescriptor> {
    let (first, nested) = indexes.split_first()?;
    let top_level = schema.file.messages().nth(*first)?;
    let child = |parent, index: &usize| schema.shorthand.indexed(&parent).nth(*index);
    nested.iter().try_fold(top_level, child).filter(|message| !message.is_map_entry())
}

/// The inverse of [`select`].
pub(super) fn of(message: &MessageDescriptor, shorthand: &Shorthand) -> Vec<usize> {
    let index = |message: MessageDescriptor| {
        let is_other = |sibling: &MessageDescriptor| *sibling != message;
        match message.parent_message() {
            Some(parent) => shorthand.indexed(&parent).take_while(is_other).count(),
            None => message.parent_file().messages().take_while(is_other).count(),
        }
    };
    let outwards = std::iter::successors(Some(message.clone()), MessageDescriptor::parent_message);
    let mut indexes: Vec<_> = outwards.map(index).collect();
    indexes.reverse();
    indexes
}

/// The indexes of the schema's message that has this full name.
#[must_use]
pub fn named(schema: &Schema, full_name: &str) -> Option<Vec<usize>> {
    let Parsed::Protobuf(schema) = &schema.parsed else { return None };
    let message = find(&schema.compiled.file, Some(full_name)).ok()?;
    (message.full_name() == full_name).then(|| of(&message, &schema.compiled.shorthand))
}

/// The message of `file` with this name, with or without the package. The default is the first.
pub(super) fn find(
    file: &FileDescriptor,
    name: Option<&str>,
) -> Result<MessageDescriptor, PayloadError> {
    let Some(name) = name else {
        let first = file.messages().next();
        return first.ok_or_else(|| PayloadError::new("the schema declares no message"));
    };
    let candidates = [name.to_owned(), format!("{}.{name}", file.package_name())];
    let mut found = candidates.iter().filter_map(|n| file.parent_pool().get_message_by_name(n));
    found.find(|message| message.parent_file() == *file && !message.is_map_entry()).ok_or_else(
        || {
            let names: Vec<_> =
                file.messages().take(10).map(|m| m.full_name().to_owned()).collect();
            PayloadError::new(format!(
                "the schema declares no message {name:?}; its messages include: {}",
                names.join(", ")
            ))
        },
    )
}
