//! Prints a linked schema as .proto text. The text is the schema's identity: a change to this
//! output makes registered schemas look new.
//!
//! A map or a group declares a nested message implicitly. Explicit messages are interleaved with
//! such fields in their original order.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, VecDeque},
    ops::RangeInclusive,
};

use prost_reflect::{
    Cardinality, DynamicMessage, EnumDescriptor, ExtensionDescriptor, Kind, MessageDescriptor,
    OneofDescriptor, ReflectMessage, ServiceDescriptor, Syntax,
};
use prost_types::DescriptorProto;

use super::{
    checks::tag,
    compile::{Compiled, ImportKind},
    field::{Field, camel_case, type_name},
    literal::{OptionPrinter, quote, write_value},
    wire,
};
use crate::format::limits::SCHEMA_BYTES;

const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Declared,
    /// Sorts everything whose order has no meaning.
    Normalized,
}

/// The output stops soon after it exceeds the size limit of a schema.
pub(super) fn print(schema: &Compiled, order: Order) -> String {
    run(schema, order, false)
}

/// Like [`print()`], but the same for a text and for Java's reprint of it, which has plain imports
/// before public ones, and plain fields before oneofs before nested types.
pub(super) fn reprint(schema: &Compiled, order: Order) -> String {
    run(schema, order, true)
}

fn run(schema: &Compiled, order: Order, is_reprint: bool) -> String {
    let mut printer = Printer {
        schema,
        out: String::new(),
        depth: 0,
        order,
        is_reprint,
        syntax: schema.file.syntax(),
        options: OptionPrinter::new(schema.file.parent_pool()),
        separate: false,
        encoded: OnceCell::new(),
    };
    printer.file();
    printer.out
}

/// A field, or a `oneof` with all of its fields.
struct Member {
    oneof: Option<OneofDescriptor>,
    fields: Vec<Field>,
}

/// The messages and extensions of a file or a message that are not printed yet.
struct Pending {
    /// Explicit messages by index.
    messages: BTreeMap<usize, MessageDescriptor>,
    extensions: VecDeque<Field>,
    /// The message indexes of the groups among `extensions`, in order.
    groups: VecDeque<usize>,
}

struct Printer<'a> {
    schema: &'a Compiled,
    out: String,
    depth: usize,
    order: Order,
    is_reprint: bool,
    syntax: Syntax,
    options: OptionPrinter,
    /// Whether a blank line is due before the next line.
    separate: bool,
    /// The file's descriptor, for [`range_options`].
    encoded: OnceCell<Vec<u8>>,
}

impl Printer<'_> {
    fn file(&mut self) {
        let schema = self.schema;
        let file = &schema.file;
        let syntax = if self.syntax == Syntax::Proto3 { "proto3" } else { "proto2" };
        self.line(&format!("syntax = \"{syntax}\";"));
        if !file.package_name().is_empty() {
            self.line(&format!("package {};", file.package_name()));
        }
        self.separate = true;
        let mut imports = self.sorted(schema.imports.iter(), |import| import.path.clone());
        if self.is_reprint {
            imports.sort_by_key(|import| import.kind as u8);
        }
        for import in imports {
            let kind = match import.kind {
                ImportKind::Plain => "",
                ImportKind::Public => "public ",
                ImportKind::Weak => "weak ",
            };
            self.line(&format!("import {kind}{};", quote(import.path.as_bytes())));
        }
        self.separate = true;
        self.option_statements(&[], &file.options());
        // Messages come first: the JavaScript client takes the first declaration as the record.
        self.declarations(Vec::new(), file.messages(), file.extensions());
        self.enums(file.enums());
        for service in self.sorted(file.services(), |service| service.name().to_owned()) {
            self.service(&service);
        }
    }

    fn message_body(&mut self, message: &MessageDescriptor) {
        self.option_statements(message.path(), &message.options());
        let proto = message.descriptor_proto();
        let reserved = proto.reserved_range.iter().map(|range| range.start()..=range.end() - 1);
        self.reserved(reserved, &proto.reserved_name, MAX_FIELD_NUMBER);
        self.extension_ranges(message);
        let members = self.members(message);
        self.declarations(members, message.child_messages(), message.child_extensions());
        self.enums(message.child_enums());
    }

    fn members(&self, message: &MessageDescriptor) -> Vec<Member> {
        let mut fields: Vec<_> = message.fields().map(Field::Own).collect();
        if self.order == Order::Declared {
            fields.sort_by_key(|field| field.path().last().copied());
        }
        let mut members: Vec<Member> = Vec::new();
        let mut oneofs = BTreeMap::new();
        for field in fields {
            let oneof = field.oneof();
            let index = match &oneof {
                Some(oneof) => *oneofs.entry(oneof.name().to_owned()).or_insert(members.len()),
                None => members.len(),
            };
            match members.get_mut(index) {
                Some(member) => member.fields.push(field),
                None => members.push(Member { oneof, fields: vec![field] }),
            }
        }
        for member in &mut members {
            restore_message_order(&mut member.fields, |field| self.anchor(field));
        }
        if self.is_reprint {
            members.sort_by_key(|member| member.oneof.is_some());
        }
        restore_message_order(&mut members, |member| self.first_anchor(member));
        members
    }

    /// The message that `field` declares in the text.
    fn declared_by(&self, field: &Field) -> Option<MessageDescriptor> {
        let message = field.implicit_message()?;
        (field.is_group() || self.schema.shorthand.declares(&message)).then_some(message)
    }

    /// The place of the message that `field` declares, if the text keeps that place.
    fn anchor(&self, field: &Field) -> Option<usize> {
        self.declared_by(field)?;
        field.implicit_index().filter(|_| field.is_group() || !self.is_reprint)
    }

    fn first_anchor(&self, member: &Member) -> Option<usize> {
        member.fields.iter().find_map(|field| self.anchor(field))
    }

    fn declarations(
        &mut self,
        members: Vec<Member>,
        messages: impl Iterator<Item = MessageDescriptor>,
        extensions: impl Iterator<Item = ExtensionDescriptor>,
    ) {
        let key = |extension: &ExtensionDescriptor| {
            (extension.containing_message().full_name().to_owned(), extension.number())
        };
        let mut extensions: Vec<_> =
            self.sorted(extensions, key).into_iter().map(Field::Extension).collect();
        restore_message_order(&mut extensions, Field::implicit_index);
        let mut messages: BTreeMap<_, _> = messages.enumerate().collect();
        let fields = members.iter().flat_map(|member| &member.fields).chain(&extensions);
        let declaring = fields.filter(|field| self.declared_by(field).is_some());
        for index in declaring.filter_map(Field::implicit_index) {
            messages.remove(&index);
        }
        let groups = extensions.iter().filter_map(Field::implicit_index).collect();
        let mut pending = Pending { messages, extensions: extensions.into(), groups };
        for member in members {
            if let Some(index) = self.first_anchor(&member) {
                self.declare_before(index, &mut pending);
            }
            self.member(&member);
        }
        self.declare_before(usize::MAX, &mut pending);
        self.extensions(pending.extensions.make_contiguous());
    }

    /// Prints what declares the messages with an index below `end`.
    fn declare_before(&mut self, end: usize, pending: &mut Pending) {
        loop {
            let group = pending.groups.pop_front_if(|index| *index < end);
            let later = pending.messages.split_off(&group.unwrap_or(end));
            for message in std::mem::replace(&mut pending.messages, later).values() {
                self.block(&format!("message {}", message.name()), |p| p.message_body(message));
            }
            let declares = |field: &Field| field.implicit_index() == group;
            let at = group.and_then(|_| pending.extensions.iter().position(declares));
            let Some(at) = at else { return };
            self.extensions(&pending.extensions.drain(..=at).collect::<Vec<_>>());
        }
    }

    fn extensions(&mut self, extensions: &[Field]) {
        let extendee = |field: &Field| field.field_descriptor_proto().extendee().to_owned();
        for fields in extensions.chunk_by(|a, b| extendee(a) == extendee(b)) {
            self.block(&format!("extend {}", extendee(&fields[0])), |printer| {
                fields.iter().for_each(|field| printer.field(field));
            });
        }
    }

    fn member(&mut self, member: &Member) {
        let fields = |printer: &mut Self| member.fields.iter().for_each(|f| printer.field(f));
        match &member.oneof {
            Some(oneof) => self.block(&format!("oneof {}", oneof.name()), |printer| {
                printer.option_statements(oneof.path(), &oneof.options());
                fields(printer);
            }),
            None => fields(self),
        }
    }

    fn field(&mut self, field: &Field) {
        let (name, number, label) = (field.name(), field.number(), self.label(field));
        let options = bracketed(&self.field_options(field));
        match self.declared_by(field) {
            Some(group) if field.is_group() => {
                let head = format!("{label}group {} = {number}{options}", group.name());
                self.block(&head, |printer| printer.message_body(&group));
            }
            Some(entry) => {
                let key = type_name(&entry.map_entry_key_field().kind());
                let value = type_name(&entry.map_entry_value_field().kind());
                self.line(&format!("map<{key}, {value}> {name} = {number}{options};"));
            }
            None => {
                let kind = type_name(&field.kind());
                self.line(&format!("{label}{kind} {name} = {number}{options};"));
            }
        }
    }

    fn label(&self, field: &Field) -> &'static str {
        let explicit =
            self.syntax == Syntax::Proto2 || field.field_descriptor_proto().proto3_optional();
        match field.cardinality() {
            Cardinality::Repeated => "repeated ",
            Cardinality::Required => "required ",
            Cardinality::Optional if explicit && field.oneof().is_none() => "optional ",
            Cardinality::Optional => "",
        }
    }

    fn field_options(&self, field: &Field) -> Vec<String> {
        let mut options = Vec::new();
        if let Some(declared) = &field.field_descriptor_proto().default_value {
            let mut text = String::from("default = ");
            match field.kind() {
                Kind::Enum(_) => text.push_str(declared),
                kind => write_value(&mut text, &field.default_value(), &kind),
            }
            options.push(text);
        }
        if matches!(field, Field::Own(_)) && field.json_name() != camel_case(field.name(), false) {
            options.push(format!("json_name = {}", quote(field.json_name().as_bytes())));
        }
        options.extend(self.assignments(field.path(), &field.options()));
        options
    }

    fn extension_ranges(&mut self, message: &MessageDescriptor) {
        let ranges = &message.descriptor_proto().extension_range;
        for (index, range) in self.sorted((0..).zip(ranges), |(_, range)| range.start()) {
            let path = [message.path(), &[tag::MESSAGE_RANGE, index]].concat();
            let options = range.options.as_ref().and_then(|_| {
                let file = self.encoded.get_or_init(|| message.parent_file().encode_to_vec());
                range_options(file, message, &path)
            });
            let options = options.map(|each| self.assignments(&path, &each)).unwrap_or_default();
            let (start, end) = (range.start(), range.end() - 1);
            // The parser does not accept options after a single number.
            let range = if start == end && !options.is_empty() {
                format!("{start} to {end}")
            } else {
                range_text(&(start..=end), MAX_FIELD_NUMBER)
            };
            self.line(&format!("extensions {range}{};", bracketed(&options)));
        }
    }

    fn reserved(
        &mut self,
        ranges: impl Iterator<Item = RangeInclusive<i32>>,
        names: &[String],
        max: i32,
    ) {
        let mut ranges = self.sorted(ranges, |range| *range.start());
        let mut names = self.sorted(names.iter(), |name| (*name).clone());
        if self.order == Order::Normalized {
            names.dedup();
            ranges.dedup_by(|next, previous| {
                let adjacent = previous.end().checked_add(1) == Some(*next.start());
                if adjacent {
                    *previous = *previous.start()..=*next.end();
                }
                adjacent
            });
        }
        let ranges: Vec<_> = ranges.iter().map(|range| range_text(range, max)).collect();
        let names: Vec<_> = names.iter().map(|name| quote(name.as_bytes())).collect();
        for list in [ranges, names].iter().filter(|list| !list.is_empty()) {
            self.line(&format!("reserved {};", list.join(", ")));
        }
    }

    fn enums(&mut self, enums: impl Iterator<Item = EnumDescriptor>) {
        for each in self.sorted(enums, |each| each.name().to_owned()) {
            self.block(&format!("enum {}", each.name()), |printer| printer.enum_body(&each));
        }
    }

    fn enum_body(&mut self, enumeration: &EnumDescriptor) {
        self.option_statements(enumeration.path(), &enumeration.options());
        let names = &enumeration.enum_descriptor_proto().reserved_name;
        self.reserved(enumeration.reserved_ranges(), names, i32::MAX);
        let mut values: Vec<_> = enumeration.values().collect();
        values.sort_by_key(|value| value.path().last().copied());
        // The first value is the default, and the first of several aliases is the JSON name.
        if let (Order::Normalized, Some(rest)) = (self.order, values.get_mut(1..)) {
            rest.sort_by_key(|value| value.number());
        }
        for value in values {
            let options = bracketed(&self.assignments(value.path(), &value.options()));
            self.line(&format!("{} = {}{options};", value.name(), value.number()));
        }
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        let argument = |streaming, message: MessageDescriptor| {
            format!("({}.{})", if streaming { "stream " } else { "" }, message.full_name())
        };
        self.block(&format!("service {}", service.name()), |printer| {
            printer.option_statements(service.path(), &service.options());
            for method in printer.sorted(service.methods(), |method| method.name().to_owned()) {
                let input = argument(method.is_client_streaming(), method.input());
                let output = argument(method.is_server_streaming(), method.output());
                let head = format!("rpc {}{input} returns {output}", method.name());
                if printer.assignments(method.path(), &method.options()).is_empty() {
                    printer.line(&format!("{head};"));
                } else {
                    printer.block(&head, |printer| {
                        printer.option_statements(method.path(), &method.options());
                    });
                }
            }
        });
    }

    fn option_statements(&mut self, path: &[i32], options: &DynamicMessage) {
        for assignment in self.assignments(path, options) {
            self.line(&format!("option {assignment};"));
        }
    }

    /// The options of the declaration at `path`.
    fn assignments(&self, path: &[i32], options: &DynamicMessage) -> Vec<String> {
        if self.is_full() {
            return Vec::new();
        }
        let undeclared = self.schema.undeclared.get(path).into_iter().flatten().cloned();
        let name = |assignment: &String| assignment.split(' ').next().map(str::to_owned);
        [self.options.assignments(options), self.sorted(undeclared, name)].concat()
    }

    fn sorted<T, K: Ord>(&self, items: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<T> {
        let mut items: Vec<_> = items.collect();
        if self.order == Order::Normalized {
            items.sort_by_cached_key(key);
        }
        items
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        if self.is_full() {
            return;
        }
        self.separate = !self.out.ends_with("{\n");
        self.line(&format!("{head} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.separate = false;
        self.line("}");
        self.separate = true;
    }

    fn line(&mut self, text: &str) {
        if self.is_full() {
            return;
        }
        if std::mem::take(&mut self.separate) {
            self.out.push('\n');
        }
        self.out.extend(std::iter::repeat_n("  ", self.depth).chain([text, "\n"]));
    }

    /// The margin lets the normalized text be a little longer than the canonical text.
    fn is_full(&self) -> bool {
        self.out.len() > 2 * SCHEMA_BYTES
    }
}

/// Reorders the items that declare a message by its index. The other items keep their places.
fn restore_message_order<T>(items: &mut Vec<T>, index: impl Fn(&T) -> Option<usize>) {
    let declares: Vec<_> = items.iter().map(|item| index(item).is_some()).collect();
    let (mut declaring, plain): (Vec<_>, Vec<_>) =
        items.drain(..).partition(|item| index(item).is_some());
    declaring.sort_by_cached_key(&index);
    let (mut declaring, mut plain) = (declaring.into_iter(), plain.into_iter());
    let next = |declares| if declares { declaring.next() } else { plain.next() };
    items.extend(declares.into_iter().filter_map(next));
}

/// The options of an extension range. `prost-reflect` has no accessor for them, and its
/// `prost-types` descriptors lack custom options, so they are read from the encoded file.
fn range_options(file: &[u8], message: &MessageDescriptor, path: &[i32]) -> Option<DynamicMessage> {
    const OPTIONS: i32 = 3;
    let name = "google.protobuf.ExtensionRangeOptions";
    let builtin =
        || DescriptorProto::default().descriptor().parent_pool().get_message_by_name(name);
    let descriptor = message.parent_pool().get_message_by_name(name).or_else(builtin)?;
    let path = [path, &[OPTIONS, 0]].concat();
    DynamicMessage::decode(descriptor, wire::descend(file, &path)?).ok()
}

fn range_text(range: &RangeInclusive<i32>, max: i32) -> String {
    match (*range.start(), *range.end()) {
        (start, end) if start == end => start.to_string(),
        (start, end) if end >= max => format!("{start} to max"),
        (start, end) => format!("{start} to {end}"),
    }
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}
