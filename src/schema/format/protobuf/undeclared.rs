//! Options that no import declares.
//!
//! protoc rejects them, but Confluent's registry stores them. They cannot be linked, so they leave
//! the descriptor and return in the printed text.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::DescriptorPool;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption};

use super::{checks::tag, literal::quote};

/// The options of `confluent/meta.proto`, which need no import.
const CONFLUENT_OPTIONS: [&str; 5] = [
    "confluent.file_meta",
    "confluent.message_meta",
    "confluent.field_meta",
    "confluent.enum_meta",
    "confluent.enum_value_meta",
];

/// The assignments of each declaration, by its path.
pub(super) type Undeclared = BTreeMap<Vec<i32>, Vec<String>>;

/// The full names of Confluent's options that `file` uses.
pub(super) fn confluent_options(file: &mut FileDescriptorProto) -> BTreeSet<&'static str> {
    let mut used = BTreeSet::new();
    walk(file, &mut |_, options| {
        for first in options.iter().filter_map(|option| option.name.first()) {
            let name = first.name_part.trim_start_matches('.');
            used.extend(CONFLUENT_OPTIONS.into_iter().find(|known| *known == name));
        }
    });
    used
}

/// Removes the options that neither `file` nor the `visible` files of `pool` declare.
pub(super) fn take(
    file: &mut FileDescriptorProto,
    pool: &DescriptorPool,
    visible: &BTreeSet<usize>,
) -> Undeclared {
    let mut own: BTreeSet<_> =
        file.extension.iter().map(|each| join(file.package(), each.name())).collect();
    for (scope, message) in messages(file) {
        own.extend(message.extension.iter().map(|each| join(&scope, each.name())));
    }
    let is_extension = |name: &str| {
        let imported = pool.get_extension_by_name(name);
        own.contains(name) || imported.is_some_and(|e| visible.contains(&e.parent_file().index()))
    };
    let is_declared = |place: &Place<'_>, option: &UninterpretedOption| {
        let Some(first) = option.name.first() else { return true };
        let name = first.name_part.as_str();
        if !first.is_extension {
            let kind = format!("google.protobuf.{}", place.kind);
            let options = pool.get_message_by_name(&kind);
            let options = options.or_else(|| DescriptorPool::global().get_message_by_name(&kind));
            return options.is_some_and(|options| options.get_field_by_name(name).is_some());
        }
        if let Some(absolute) = name.strip_prefix('.') {
            return is_extension(absolute);
        }
        let outer = place.scope.match_indices('.').map(|(end, _)| &place.scope[..end]);
        let mut scopes = ["", place.scope].into_iter().chain(outer);
        scopes.any(|scope| is_extension(&join(scope, name)))
    };
    let mut undeclared = Undeclared::new();
    walk(file, &mut |place, options| {
        for option in options.extract_if(.., |option| !is_declared(place, option)) {
            undeclared.entry(place.path.to_vec()).or_default().push(assignment(&option));
        }
    });
    undeclared
}

/// All messages of `file`, with their full names.
pub(super) fn messages(file: &FileDescriptorProto) -> Vec<(String, &DescriptorProto)> {
    let top_level = file.message_type.iter();
    let mut all: Vec<_> = top_level.map(|each| (join(file.package(), each.name()), each)).collect();
    let mut next = 0;
    while let Some((scope, message)) = all.get(next).cloned() {
        all.extend(message.nested_type.iter().map(|each| (join(&scope, each.name()), each)));
        next += 1;
    }
    all
}

fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}

/// A declaration that has options.
struct Place<'a> {
    path: &'a [i32],
    /// The full name of the declaration, or of the one that encloses it.
    scope: &'a str,
    /// The message in `descriptor.proto` that holds its options.
    kind: &'static str,
}

type Visitor<'a> = dyn FnMut(&Place<'_>, &mut Vec<UninterpretedOption>) + 'a;

/// Visits the options of one declaration, or of each one in a list.
macro_rules! visit {
    ($visitor:expr, $path:expr, $scope:expr, $kind:literal, $declaration:expr) => {
        if let Some(options) = &mut $declaration.options {
            let place = Place { path: $path, scope: $scope, kind: $kind };
            $visitor(&place, &mut options.uninterpreted_option);
        }
    };
    ($visitor:expr, $path:expr, $scope:expr, $kind:literal, $tag:expr => $list:expr) => {
        for (path, item) in children($path, $tag, &mut $list) {
            visit!($visitor, &path, $scope, $kind, item);
        }
    };
}

fn children<'a, T>(
    path: &'a [i32],
    tag: i32,
    items: &'a mut [T],
) -> impl Iterator<Item = (Vec<i32>, &'a mut T)> {
    (0..).zip(items).map(move |(index, item)| ([path, &[tag, index]].concat(), item))
}

fn walk(file: &mut FileDescriptorProto, visitor: &mut Visitor<'_>) {
    let scope = &file.package().to_owned();
    visit!(visitor, &[], scope, "FileOptions", file);
    visit!(visitor, &[], scope, "FieldOptions", tag::FILE_EXTENSION => file.extension);
    for (path, message) in children(&[], tag::FILE_MESSAGE, &mut file.message_type) {
        walk_message(message, &path, scope, visitor);
    }
    for (path, enumeration) in children(&[], tag::FILE_ENUM, &mut file.enum_type) {
        walk_enum(enumeration, &path, scope, visitor);
    }
    for (path, service) in children(&[], tag::FILE_SERVICE, &mut file.service) {
        visit!(visitor, &path, scope, "ServiceOptions", service);
        visit!(visitor, &path, scope, "MethodOptions", tag::SERVICE_METHOD => service.method);
    }
}

fn walk_message(item: &mut DescriptorProto, path: &[i32], scope: &str, visitor: &mut Visitor<'_>) {
    let scope = &join(scope, item.name());
    visit!(visitor, path, scope, "MessageOptions", item);
    visit!(visitor, path, scope, "FieldOptions", tag::MESSAGE_FIELD => item.field);
    visit!(visitor, path, scope, "FieldOptions", tag::MESSAGE_EXTENSION => item.extension);
    visit!(visitor, path, scope, "OneofOptions", tag::MESSAGE_ONEOF => item.oneof_decl);
    visit!(visitor, path, scope, "ExtensionRangeOptions", tag::MESSAGE_RANGE => item.extension_range);
    for (path, nested) in children(path, tag::MESSAGE_NESTED, &mut item.nested_type) {
        walk_message(nested, &path, scope, visitor);
    }
    for (path, enumeration) in children(path, tag::MESSAGE_ENUM, &mut item.enum_type) {
        walk_enum(enumeration, &path, scope, visitor);
    }
}

fn walk_enum(item: &mut EnumDescriptorProto, path: &[i32], scope: &str, visitor: &mut Visitor<'_>) {
    visit!(visitor, path, scope, "EnumOptions", item);
    visit!(visitor, path, scope, "EnumValueOptions", tag::ENUM_VALUE => item.value);
}

/// The option as `name = value`.
fn assignment(option: &UninterpretedOption) -> String {
    let parts = option.name.iter().map(|part| match part.is_extension {
        true => format!("({})", part.name_part),
        false => part.name_part.clone(),
    });
    // The parser accepts `inf` only as a name, and so without a sign.
    let double = |value: f64| format!("{value:?}").replace("inf", "1e999");
    let value = (option.identifier_value.clone())
        .or_else(|| option.positive_int_value.map(|value| value.to_string()))
        .or_else(|| option.negative_int_value.map(|value| value.to_string()))
        .or_else(|| option.double_value.map(double))
        .or_else(|| option.string_value.as_deref().map(quote))
        .unwrap_or_else(|| aggregate(option.aggregate_value()));
    format!("{} = {value}", parts.collect::<Vec<_>>().join("."))
}

/// Prints a message value in one layout, whichever optional punctuation it has. The parser provides
/// its tokens with a space between them.
fn aggregate(mut rest: &str) -> String {
    let mut out = String::from("{");
    let mut open = Vec::new();
    while !rest.is_empty() {
        let token = take_token(&mut rest);
        let in_list = open.last() == Some(&true);
        match token.as_str() {
            "," | ";" if !in_list => continue,
            "{" | "<" | "[" => open.push(token == "["),
            "}" | ">" | "]" => drop(open.pop()),
            _ => {}
        }
        if matches!(token.as_str(), "{" | "<") && !in_list && !out.ends_with(':') {
            out.push(':');
        }
        let is_attached = out.ends_with(['-', '[', '.', '/'])
            || matches!(token.as_str(), ":" | "," | "]" | "." | "/");
        out.extend([if is_attached { "" } else { " " }, token.as_str()]);
    }
    out + " }"
}

/// The parser escapes each byte of a string that is not ASCII, which Java would read as a character.
fn take_token(rest: &mut &str) -> String {
    let Some(string) = rest.strip_prefix('"') else {
        let (token, after) = rest.split_once(' ').unwrap_or((rest, ""));
        *rest = after;
        return token.to_owned();
    };
    let (mut input, mut value) = (string.as_bytes(), Vec::new());
    loop {
        let (byte, length) = match *input {
            [] | [b'"', ..] => break,
            [b'\\', b'x', high, low, ..] => {
                let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
                ((digit(high) << 4) | digit(low), 4)
            }
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', byte, ..] => (byte, 2),
            [byte, ..] => (byte, 1),
        };
        value.push(byte);
        input = &input[length..];
    }
    *rest = string.get(string.len() - input.len() + 2..).unwrap_or_default();
    quote(&value)
}
