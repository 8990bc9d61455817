//! Escapes line breaks and other control characters, so that a client's text cannot form a line.
//!
//! In text, tracing-subscriber 0.3 escapes only some terminal codes, only in messages and errors,
//! and no line break. In JSON, serde_json escapes only the characters below U+0020. Some readers
//! also split lines at U+0085, U+2028 and U+2029.

use std::{
    error::Error,
    fmt::{self, Write as _},
    iter,
};

use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    field::{RecordFields, VisitOutput as _},
    fmt::{
        FmtContext, FormatEvent, FormatFields,
        format::{DefaultVisitor, Writer},
    },
    registry::LookupSpan,
};

struct Escaping<W> {
    output: W,
    is_json: bool,
}

impl<W: fmt::Write> fmt::Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let is_control = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
        let mut start = 0;
        for (at, control) in text.char_indices().filter(|(_, c)| is_control(*c)) {
            self.output.write_str(&text[start..at])?;
            start = at + control.len_utf8();
            match (self.is_json, control) {
                // The end of the line. In a string, serde_json has escaped it.
                (true, '\n') => self.output.write_char(control),
                (true, _) => write!(self.output, "\\u{:04x}", u32::from(control)),
                (false, '\n' | '\r' | '\t' | '\u{80}'..) => {
                    write!(self.output, "{}", control.escape_default())
                }
                (false, _) => write!(self.output, "\\x{:02x}", u32::from(control)),
            }?;
        }
        self.output.write_str(&text[start..])
    }
}

/// Displays a value without control characters.
pub(crate) struct Escaped<T>(pub(crate) T);

impl<T: fmt::Display> fmt::Display for Escaped<T> {
    fn fmt(&self, output: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaping { output, is_json: false }, "{}", self.0)
    }
}

/// The default text format of the message and the fields of events and spans, with escaped values.
#[derive(Debug)]
pub struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut visitor = Visitor(DefaultVisitor::new(writer, true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

/// Escapes the values and not the output, which has colour codes on a terminal.
struct Visitor<'a>(DefaultVisitor<'a>);

impl Visit for Visitor<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.record_debug(field, &format_args!("{}", Escaped(format_args!("{value:?}"))));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.record_debug(field, &format_args!("{value}")),
            _ => self.record_debug(field, &value),
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        let sources = iter::successors(value.source(), |error| (*error).source());
        match &*sources.map(ToString::to_string).collect::<Vec<_>>().join(", ") {
            "" => self.record_debug(field, &format_args!("{value}")),
            list => self.record_debug(field, &format_args!("{value} {field}.sources=[{list}]")),
        }
    }
}

/// Wraps the JSON format of events.
pub(crate) struct EscapedJson<F>(pub(crate) F);

impl<S, N, F> FormatEvent<S, N> for EscapedJson<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        output: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        self.0.format_event(context, Writer::new(&mut Escaping { output, is_json: true }), event)
    }
}
