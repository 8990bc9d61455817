//! Declares a key, and the field of a typed struct that holds its value, in one row.

use super::{Found, Value, ValueType};

/// The type of a field. It must convert every value that the key's validator accepts.
pub(super) trait FromValue: Sized {
    /// The type of a key with such a field.
    const TYPE: ValueType;
    /// Whether the field can represent an unset key.
    const IS_OPTIONAL: bool = false;

    fn from_value(value: Option<Value>) -> Option<Self>;
}

macro_rules! from_value {
    ($($type:ty: $variant:ident;)+) => {$(
        impl FromValue for $type {
            const TYPE: ValueType = ValueType::$variant;

            fn from_value(value: Option<Value>) -> Option<Self> {
                match value? {
                    Value::$variant(inner) => Some(inner),
                    _ => None,
                }
            }
        }
    )+};
}

from_value! {
    bool: Boolean;
    i16: Short;
    i32: Int;
    f64: Double;
    String: String;
    Vec<String>: List;
}

/// Of every width, since a key of hours (int) stands in for one of milliseconds (long).
impl FromValue for i64 {
    const TYPE: ValueType = ValueType::Long;

    fn from_value(value: Option<Value>) -> Option<Self> {
        value?.as_integer()
    }
}

impl<T: FromValue> FromValue for Option<T> {
    const TYPE: ValueType = T::TYPE;
    const IS_OPTIONAL: bool = true;

    fn from_value(value: Option<Value>) -> Option<Self> {
        match value {
            None => Some(None),
            some => T::from_value(some).map(Some),
        }
    }
}

/// Makes an enum of the texts that a key accepts.
macro_rules! text_enum {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$doc])* $variant,)+
        }

        impl $name {
            /// The texts, for the key's validator.
            pub(in crate::config) const TEXTS: &'static [&'static str] = &[$($text,)+];
        }

        impl $crate::config::fields::FromValue for $name {
            const TYPE: $crate::config::ValueType = $crate::config::ValueType::String;

            fn from_value(value: Option<$crate::config::Value>) -> Option<Self> {
                match value?.as_text()? {
                    $($text => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self { $(Self::$variant => $text,)+ })
            }
        }
    };
}
pub(super) use text_enum;

/// Declares keys, and a struct with a field for each of them.
///
/// A row is like one of `definitions!`, but starts with `"name" as field: RustType`. The Rust type
/// determines the key's [`ValueType`], and the description documents the field. A doc comment on a
/// row adds to the field's documentation only.
macro_rules! config_struct {
    ($(#[$meta:meta])* $struct:ident from $layers:ty: $(
        $(#[$doc:meta])* $($internal:ident)? $name:literal as $field:ident: $type:ty =
            $default:expr, $validator:expr, $importance:ident, $mode:ident,
            $documentation:literal $(, differs $deviation:literal)?;
    )+) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $struct {$(
            #[doc = concat!("`", $name, "`: ", $documentation, ".")]
            $(#[$doc])*
            pub $field: $type,
        )+}

        impl $struct {
            pub(in crate::config) const DEFINITIONS: &'static [$crate::config::Definition] = &[$(
                $crate::config::definition::row!(
                    $($internal)? $name, <$type as $crate::config::fields::FromValue>::TYPE,
                    $crate::config::fields::checked_default::<$type>($default), $validator,
                    $importance, $mode, $documentation $(, $deviation)?
                ),
            )+];

            /// Resolves every field from the layers.
            pub fn resolve(layers: $layers) -> Self {
                Self { $($field: $crate::config::fields::read(layers.find($name)),)+ }
            }
        }

        // The block keeps apart the `Names` of several structs in one module.
        #[allow(dead_code, reason = "a private struct needs only some of the names")]
        const _: () = {
            pub struct Names { $(pub $field: &'static str,)+ }

            impl $struct {
                /// The names of all keys.
                pub const KEYS: &'static [&'static str] = &[$($name,)+];
                /// The name of each field's key, in a field of the same name.
                pub const NAMES: Names = Names { $($field: $name,)+ };
            }
        };
    };
}
pub(super) use config_struct;

/// Fails the compilation unless the field is an `Option` exactly if its key has no default.
pub(super) const fn checked_default<T: FromValue>(default: Option<&str>) -> Option<&str> {
    assert!(T::IS_OPTIONAL == default.is_none(), "use an Option exactly if there is no default");
    default
}

/// Converts what was found for a key.
pub(super) fn read<T: FromValue>(Found { name, value, .. }: Found) -> T {
    T::from_value(value).unwrap_or_else(|| panic!("a valid value of {name} does not fit its field"))
}
