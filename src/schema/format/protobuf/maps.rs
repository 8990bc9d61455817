//! Which maps a schema writes as `map<>`, and which it spells out as a nested entry message.
//!
//! Message indexes count the messages of the text, so the spelling changes the index of each later
//! message. The canonical text spells out an entry only if its source did and such a message
//! exists. A descriptor spells out all entries.

use std::collections::BTreeSet;

use prost_reflect::{FileDescriptor, MessageDescriptor};

use super::{checks::tag, field::Field, wire::Reader};

/// The full names of the entry messages that `map<>` declares. They have no message index.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Shorthand(BTreeSet<String>);

impl Shorthand {
    /// The entries that `is_chosen` accepts, and those that no other message follows.
    pub(super) fn of(file: &FileDescriptor, is_chosen: impl Fn(&str) -> bool) -> Self {
        let mut names = BTreeSet::new();
        let mut pending: Vec<_> = file.messages().collect();
        while let Some(message) = pending.pop() {
            let maps = message.fields().map(Field::Own).filter(Field::is_map);
            let entries: BTreeSet<_> = maps.filter_map(|map| map.implicit_index()).collect();
            let children: Vec<_> = message.child_messages().collect();
            let last = (0..children.len()).rfind(|index| !entries.contains(index));
            for index in entries {
                let name = children[index].full_name();
                if Some(index) > last || is_chosen(name) {
                    names.insert(name.to_owned());
                }
            }
            pending.extend(children);
        }
        Self(names)
    }

    pub(super) fn declares(&self, message: &MessageDescriptor) -> bool {
        self.0.contains(message.full_name())
    }

    /// The nested messages of `parent`, in the order of their message indexes.
    pub(super) fn indexed(
        &self,
        parent: &MessageDescriptor,
    ) -> impl Iterator<Item = MessageDescriptor> + use<> {
        let indexed = parent.child_messages().filter(|child| !self.declares(child));
        indexed.collect::<Vec<_>>().into_iter()
    }

    /// Encodes `file` with these entries after their siblings. A client that counts the messages
    /// of the descriptor then finds the indexes of the text.
    pub(super) fn encode(&self, file: &FileDescriptor) -> Vec<u8> {
        self.reorder(&file.encode_to_vec(), tag::FILE_MESSAGE, file.messages().collect())
    }

    /// `encoded` is a file or a message that has `children` in the field `number`.
    fn reorder(&self, encoded: &[u8], number: i32, children: Vec<MessageDescriptor>) -> Vec<u8> {
        let (mut output, mut entries) = (Vec::new(), Vec::new());
        let mut children = children.into_iter();
        let mut reader = Reader(encoded);
        while let Some((found, field)) = reader.field() {
            let child = (found == number.unsigned_abs()).then(|| children.next()).flatten();
            let body = super::wire::descend(field, &[number, 0]);
            let Some((child, body)) = child.zip(body) else {
                output.extend_from_slice(field);
                continue;
            };
            let body = self.reorder(body, tag::MESSAGE_NESTED, child.child_messages().collect());
            let target = if self.declares(&child) { &mut entries } else { &mut output };
            prost::encoding::bytes::encode(found, &body, target);
            if children.as_slice().is_empty() {
                output.append(&mut entries);
            }
        }
        output
    }
}
