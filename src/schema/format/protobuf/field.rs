//! One view of a message's own fields and of extensions, which `prost-reflect` keeps apart.

use prost_reflect::{
    Cardinality, DynamicMessage, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor,
    OneofDescriptor, Value,
};
use prost_types::FieldDescriptorProto;

#[derive(Clone)]
pub(super) enum Field {
    Own(FieldDescriptor),
    Extension(ExtensionDescriptor),
}

/// Defines methods that both kinds of descriptor have.
macro_rules! delegate {
    ($($method:ident -> $output:ty),* $(,)?) => {$(
        pub(super) fn $method(&self) -> $output {
            match self {
                Self::Own(field) => field.$method(),
                Self::Extension(extension) => extension.$method(),
            }
        }
    )*};
}

impl Field {
    /// The fields of `message`, and its extensions in all files.
    pub(super) fn all(message: &MessageDescriptor) -> impl Iterator<Item = Self> {
        message.fields().map(Self::Own).chain(message.extensions().map(Self::Extension))
    }

    delegate! {
        name -> &str,
        json_name -> &str,
        number -> u32,
        path -> &[i32],
        kind -> Kind,
        cardinality -> Cardinality,
        is_group -> bool,
        is_map -> bool,
        default_value -> Value,
        options -> DynamicMessage,
        field_descriptor_proto -> &FieldDescriptorProto,
    }

    pub(super) fn is_required(&self) -> bool {
        self.cardinality() == Cardinality::Required
    }

    pub(super) fn is_repeated(&self) -> bool {
        self.cardinality() == Cardinality::Repeated
    }

    /// The declared `oneof`, not the synthetic one of a proto3 `optional` field.
    pub(super) fn oneof(&self) -> Option<OneofDescriptor> {
        match self {
            Self::Own(field) => field.containing_oneof().filter(|oneof| !oneof.is_synthetic()),
            Self::Extension(_) => None,
        }
    }

    /// The message that the syntax of a map or a group can declare next to the field.
    pub(super) fn implicit_message(&self) -> Option<MessageDescriptor> {
        let Kind::Message(message) = self.kind() else { return None };
        let (parent, file) = match self {
            Self::Own(field) => (Some(field.parent_message().clone()), field.parent_file()),
            Self::Extension(extension) => (extension.parent_message(), extension.parent_file()),
        };
        let is_map = || {
            matches!(self, Self::Own(_))
                && self.is_map()
                && message.name() == camel_case(self.name(), true) + "Entry"
        };
        let is_sibling = message.parent_message() == parent && message.parent_file() == file;
        (is_sibling && (self.is_group() || is_map())).then_some(message)
    }

    /// The place of [`Self::implicit_message`] among its siblings in the descriptor.
    pub(super) fn implicit_index(&self) -> Option<usize> {
        usize::try_from(*self.implicit_message()?.path().last()?).ok()
    }
}

/// A type as .proto text names it. Named types are absolute, so that no scope can shadow them.
pub(super) fn type_name(kind: &Kind) -> String {
    let scalar = match kind {
        Kind::Message(message) => return format!(".{}", message.full_name()),
        Kind::Enum(enumeration) => return format!(".{}", enumeration.full_name()),
        Kind::Double => "double",
        Kind::Float => "float",
        Kind::Int32 => "int32",
        Kind::Int64 => "int64",
        Kind::Uint32 => "uint32",
        Kind::Uint64 => "uint64",
        Kind::Sint32 => "sint32",
        Kind::Sint64 => "sint64",
        Kind::Fixed32 => "fixed32",
        Kind::Fixed64 => "fixed64",
        Kind::Sfixed32 => "sfixed32",
        Kind::Sfixed64 => "sfixed64",
        Kind::Bool => "bool",
        Kind::String => "string",
        Kind::Bytes => "bytes",
    };
    scalar.to_owned()
}

pub(super) fn camel_case(name: &str, mut capitalize: bool) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c != '_' {
            out.push(if capitalize { c.to_ascii_uppercase() } else { c });
        }
        capitalize = c == '_';
    }
    out
}
