//! Checks of one file's descriptor before it is linked: the rules of protoc that `prost-reflect`
//! omits, and the bounds that keep its work close to linear.

use std::collections::BTreeSet;

use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption, field_descriptor_proto::Label,
};

use super::scan::{EDITIONS, NAME_BYTES, NESTING};

/// The reserved and extension ranges of one message or enum.
const RANGES: usize = 1_000;
/// The extensions that one file declares.
const EXTENSIONS: usize = 2_000;

/// The numbers of the fields of `descriptor.proto`, which form the path to a declaration.
pub(super) mod tag {
    pub(in crate::format) const FILE_IMPORT: i32 = 3;
    pub(in crate::format) const FILE_MESSAGE: i32 = 4;
    pub(in crate::format) const FILE_ENUM: i32 = 5;
    pub(in crate::format) const FILE_SERVICE: i32 = 6;
    pub(in crate::format) const FILE_EXTENSION: i32 = 7;
    pub(in crate::format) const MESSAGE_FIELD: i32 = 2;
    pub(in crate::format) const MESSAGE_NESTED: i32 = 3;
    pub(in crate::format) const MESSAGE_ENUM: i32 = 4;
    pub(in crate::format) const MESSAGE_RANGE: i32 = 5;
    pub(in crate::format) const MESSAGE_EXTENSION: i32 = 6;
    pub(in crate::format) const MESSAGE_ONEOF: i32 = 8;
    pub(in crate::format) const ENUM_VALUE: i32 = 2;
    pub(in crate::format) const SERVICE_METHOD: i32 = 2;
}

/// An error in the declaration at a path of `SourceCodeInfo`.
pub(super) struct Problem {
    pub(super) message: String,
    pub(super) path: Vec<i32>,
}

/// What makes the options of a file expensive. For each message in an option's value,
/// `prost-reflect` visits all fields and extensions of its type, and copies their defaults.
#[derive(Default)]
pub(super) struct Size {
    /// The most fields of one message, or the longest default if that is larger.
    pub(super) widest: usize,
    pub(super) extensions: usize,
    pub(super) option_bytes: usize,
}

/// Checks `file`, and makes the names of Confluent's options absolute.
pub(super) fn check(file: &mut FileDescriptorProto) -> Result<Size, Problem> {
    let mut checker = Checker { path: Vec::new(), size: Size::default() };
    match checker.file(file) {
        Ok(()) => Ok(checker.size),
        Err(message) => Err(Problem { message, path: checker.path }),
    }
}

type Checked = Result<(), String>;

/// The uninterpreted options of any declaration.
macro_rules! options {
    ($declaration:expr) => {
        $declaration.options.as_mut().map(|options| &mut options.uninterpreted_option)
    };
}

struct Checker {
    /// The declaration being checked. An error leaves it in place.
    path: Vec<i32>,
    size: Size,
}

impl Checker {
    fn each<T>(
        &mut self,
        tag: i32,
        items: &mut [T],
        mut check: impl FnMut(&mut Self, &mut T) -> Checked,
    ) -> Checked {
        for (index, item) in (0..).zip(items) {
            self.path.extend([tag, index]);
            check(self, item)?;
            self.path.truncate(self.path.len() - 2);
        }
        Ok(())
    }

    fn file(&mut self, file: &mut FileDescriptorProto) -> Checked {
        if file.syntax() == "editions" {
            return Err(EDITIONS.into());
        }
        let mut scope = 0;
        for part in file.package().split('.').filter(|_| !file.package().is_empty()) {
            scope = name(scope, part)?;
        }
        self.options(options!(file))?;
        self.each(tag::FILE_MESSAGE, &mut file.message_type, |c, item| c.message(scope, item))?;
        self.each(tag::FILE_ENUM, &mut file.enum_type, |c, item| c.enumeration(scope, item))?;
        self.each(tag::FILE_EXTENSION, &mut file.extension, |c, item| c.extension(scope, item))?;
        self.each(tag::FILE_SERVICE, &mut file.service, |checker, service| {
            let scope = name(scope, service.name())?;
            checker.options(options!(service))?;
            checker.each(tag::SERVICE_METHOD, &mut service.method, |checker, method| {
                name(scope, method.name())?;
                checker.options(options!(method))
            })
        })
    }

    fn message(&mut self, scope: usize, message: &mut DescriptorProto) -> Checked {
        let scope = name(scope, message.name())?;
        self.options(options!(message))?;
        map_entry(message)?;
        let defaults = message.field.iter().map(|field| field.default_value().len());
        self.size.widest = defaults.fold(self.size.widest.max(message.field.len()), usize::max);
        let reserved = message.reserved_range.iter().map(|range| (range.start(), range.end()));
        let open = message.extension_range.iter().map(|range| (range.start(), range.end()));
        ranges(reserved.chain(open).map(|(start, end)| start.into()..end.into()).collect())?;
        for range in &mut message.extension_range {
            self.options(options!(range))?;
        }
        let reserved: BTreeSet<_> = message.reserved_name.iter().map(String::as_str).collect();
        self.each(tag::MESSAGE_FIELD, &mut message.field, |checker, field| {
            name(scope, field.name())?;
            not_reserved(&reserved, field.name())?;
            checker.options(options!(field))
        })?;
        self.each(tag::MESSAGE_ONEOF, &mut message.oneof_decl, |checker, oneof| {
            name(scope, oneof.name())?;
            checker.options(options!(oneof))
        })?;
        self.each(tag::MESSAGE_NESTED, &mut message.nested_type, |c, m| c.message(scope, m))?;
        self.each(tag::MESSAGE_ENUM, &mut message.enum_type, |c, e| c.enumeration(scope, e))?;
        self.each(tag::MESSAGE_EXTENSION, &mut message.extension, |c, e| c.extension(scope, e))
    }

    fn extension(&mut self, scope: usize, extension: &mut FieldDescriptorProto) -> Checked {
        self.size.extensions += 1;
        if self.size.extensions > EXTENSIONS {
            return Err(format!("the file has more than {EXTENSIONS} extensions; split it"));
        }
        self.size.widest = self.size.widest.max(extension.default_value().len());
        name(scope, extension.name())?;
        self.options(options!(extension))
    }

    fn options(&mut self, options: Option<&mut Vec<UninterpretedOption>>) -> Checked {
        for option in options.into_iter().flatten() {
            if option.name.is_empty() || option.name.len() > NESTING {
                return Err(format!("the name of an option must have 1 to {NESTING} parts"));
            }
            self.size.option_bytes += option.aggregate_value().len() + option.name.len();
            // In a package such as `io.confluent.examples`, protoc would look for these options in
            // `io.confluent`. Schemas from Confluent's registry rely on the top-level package.
            let first = &mut option.name[0];
            let short = first.name_part.strip_prefix("confluent.");
            if first.is_extension && short.is_some_and(|short| short.ends_with("_meta")) {
                first.name_part.insert(0, '.');
            }
        }
        Ok(())
    }

    fn enumeration(&mut self, scope: usize, enumeration: &mut EnumDescriptorProto) -> Checked {
        let scope = name(scope, enumeration.name())?;
        self.options(options!(enumeration))?;
        let reserved = enumeration.reserved_range.iter();
        ranges(reserved.map(|range| range.start().into()..i64::from(range.end()) + 1).collect())?;
        let reserved: BTreeSet<_> = enumeration.reserved_name.iter().map(String::as_str).collect();
        self.each(tag::ENUM_VALUE, &mut enumeration.value, |checker, value| {
            name(scope, value.name())?;
            not_reserved(&reserved, value.name())?;
            checker.options(options!(value))
        })
    }
}

/// Checks a name in a scope of `scope` bytes, and returns the length of the scope that it opens.
fn name(scope: usize, name: &str) -> Result<usize, String> {
    if scope + name.len() > NAME_BYTES {
        return Err(format!("a full name is longer than {NAME_BYTES} bytes; shorten it"));
    }
    let valid = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !valid {
        return Err(format!("{name:?} is not a valid name; use letters, digits and '_'"));
    }
    Ok(scope + name.len() + 1)
}

fn not_reserved(reserved: &BTreeSet<&str>, name: &str) -> Checked {
    if reserved.contains(name) {
        return Err(format!("the name '{name}' is reserved; choose another"));
    }
    Ok(())
}

fn ranges(mut ranges: Vec<std::ops::Range<i64>>) -> Checked {
    if ranges.len() > RANGES {
        return Err(format!("more than {RANGES} reserved and extension ranges; merge them"));
    }
    ranges.sort_by_key(|range| range.start);
    if let Some(range) = ranges.iter().find(|range| range.is_empty()) {
        return Err(format!("the range that starts at {} ends before it starts", range.start));
    }
    match ranges.windows(2).find(|pair| pair[1].start < pair[0].end) {
        Some(pair) => Err(format!("the number {} is in two ranges; remove one", pair[1].start)),
        None => Ok(()),
    }
}

/// Schemas that were printed from a descriptor often spell out their map entries.
fn map_entry(message: &DescriptorProto) -> Checked {
    let is_entry = message.options.as_ref().is_some_and(|options| {
        let spelled_out = |option: &UninterpretedOption| {
            option.identifier_value() == "true"
                && matches!(&option.name[..], [part] if part.name_part == "map_entry")
        };
        options.map_entry() || options.uninterpreted_option.iter().any(spelled_out)
    });
    let is = |field: &FieldDescriptorProto, name, number| {
        field.name() == name && field.number() == number && field.label() == Label::Optional
    };
    let valid = matches!(&message.field[..], [key, value] if is(key, "key", 1) && is(value, "value", 2))
        && message.nested_type.is_empty()
        && message.enum_type.is_empty()
        && message.extension.is_empty();
    if is_entry && !valid {
        return Err(format!("'{}' is not a valid map entry; use map<K, V>", message.name()));
    }
    Ok(())
}
