//! The search and the columns of a query, and the view of a record through which they read it.

use std::cell::OnceCell;

use axum::http::StatusCode;
use ottla_core::{protocol::batch::Record, security::masking::Visible};
use ottla_schema::wire;
use ottla_search::{Content, Field, HeaderTest, Operator, Part, Search, TEXT_BYTES, View, json};

use super::{
    mask,
    query::Query,
    render::{Lookups, Reading, RecordView, Renderer},
};
use crate::ApiError;

static NO_LOOKUPS: Lookups = Lookups { key: None, value: None };

#[derive(Debug, Default)]
pub(super) struct Filter {
    search: Search,
    columns: Vec<(String, Field)>,
}

impl Filter {
    pub(super) fn new(query: &Query) -> Result<Self, ApiError> {
        let invalid = |error: ottla_search::Error| ApiError::bad_request(error.to_string());
        let search = Search::new(query.search.as_deref(), query.conditions.as_slice());
        let mut search = search.map_err(invalid)?;
        add_single_filters(query, &mut search)?;
        let columns = query.columns.as_deref().map(ottla_search::columns).transpose();
        Ok(Self { search, columns: columns.map_err(invalid)?.unwrap_or_default() })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.search.is_empty()
    }

    pub(super) fn column_names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|(name, _)| name.as_str())
    }

    /// Rejects conditions and columns on hidden fields, which would silently find nothing.
    pub(super) fn check_visible(&self, visible: &Visible) -> Result<(), ApiError> {
        let mut fields = self.search.fields().chain(self.columns.iter().map(|(_, field)| field));
        if fields.all(|field| mask::shows(visible, field)) {
            return Ok(());
        }
        let listed =
            if visible.entries.is_empty() { "none".into() } else { visible.entries.join(", ") };
        let message = format!(
            "a condition or a column names a masked field: use the visible ones ({listed})"
        );
        Err(ApiError::new(StatusCode::FORBIDDEN, message))
    }

    /// Checks what needs no schema.
    pub(super) fn may_match(&self, record: &Record, renderer: &Renderer) -> bool {
        self.search.decide(&Readings::new(record, renderer, None)) != Some(false)
    }

    /// Renders the record if it matches.
    pub(super) fn select(
        &self,
        partition: i32,
        record: &Record,
        lookups: &Lookups,
        renderer: &Renderer,
    ) -> Option<RecordView> {
        let readings = Readings::new(record, renderer, Some(lookups));
        self.search.decide(&readings)?.then(|| {
            let cells = self.columns.iter().map(|(name, it)| (name.clone(), it.text(&readings)));
            let mut view = renderer.render(partition, record, lookups);
            view.columns = renderer.columns(cells);
            view
        })
    }
}

/// Adds the parameters that each hold a part of one condition.
fn add_single_filters(query: &Query, search: &mut Search) -> Result<(), ApiError> {
    let Query { key, value, header, header_value, field, operand, .. } = query;
    let texts = [key, value, header, header_value, field, operand];
    if texts.into_iter().flatten().any(|text| text.len() > TEXT_BYTES) {
        return Err(ApiError::bad_request(format!("shorten the filter to {TEXT_BYTES} bytes")));
    }
    let mut require = |part, text: Option<&str>| {
        let operator = if text.is_some() { Operator::Contains } else { Operator::Exists };
        search.require_verbatim(Field { part, path: None }, operator, text.unwrap_or_default());
    };
    if let Some(name) = header {
        require(Part::Header(name.clone()), header_value.as_deref());
    } else if header_value.is_some() {
        return Err(ApiError::bad_request("a header value needs a header name: set `header`"));
    }
    for (part, text) in [(Part::Key, key), (Part::Value, value)] {
        if text.is_some() {
            require(part, text.as_deref());
        }
    }
    let Some(field) = field else {
        if query.operator.is_some() || operand.is_some() {
            return Err(ApiError::bad_request("a comparison needs a JSON field: set `field`"));
        }
        return Ok(());
    };
    let path = json::parse_path(field).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{field:?} is not a JSON path: write up to 32 steps, as in order.items[0].id, \
             items[*].id or [\"a.b\"]"
        ))
    })?;
    let (operator, operand) = match (query.operator, operand) {
        (None | Some(Operator::Exists), None) => (Operator::Exists, ""),
        (operator, Some(operand)) => (operator.unwrap_or(Operator::Eq), operand.as_str()),
        (Some(_), None) => return Err(ApiError::bad_request("set `operand` to compare with")),
    };
    search.require_verbatim(Field { part: Part::Value, path: Some(path) }, operator, operand);
    Ok(())
}

/// A record in the query's formats. The key and the value are read on first use.
struct Readings<'a> {
    record: &'a Record,
    renderer: &'a Renderer,
    /// `None` before the registry has been consulted.
    lookups: Option<&'a Lookups>,
    key: OnceCell<Option<(&'a [u8], Reading<'a>)>>,
    value: OnceCell<Option<(&'a [u8], Reading<'a>)>>,
}

impl<'a> Readings<'a> {
    const fn new(record: &'a Record, renderer: &'a Renderer, lookups: Option<&'a Lookups>) -> Self {
        Self { record, renderer, lookups, key: OnceCell::new(), value: OnceCell::new() }
    }

    fn content(&self, part: wire::Part) -> Option<Content<'_>> {
        let Self { record, renderer, lookups, .. } = *self;
        if lookups.is_none() && renderer.framed(record, part).is_some() {
            return Some(Content::Pending);
        }
        let cell = if part == wire::Part::Key { &self.key } else { &self.value };
        let read = || renderer.read(record, part, lookups.unwrap_or(&NO_LOOKUPS));
        let (data, reading) = cell.get_or_init(read).as_ref()?;
        // Otherwise a scan's progress would tell whether hidden bytes look like a schema ID.
        let is_pending = lookups.is_none() && reading.lacks_visible_fields();
        Some(if is_pending { Content::Pending } else { reading.content(data) })
    }
}

impl View for Readings<'_> {
    fn key(&self) -> Option<Content<'_>> {
        self.content(wire::Part::Key)
    }

    fn value(&self) -> Option<Content<'_>> {
        self.content(wire::Part::Value)
    }

    fn any_header(&self, test: &mut HeaderTest<'_>) -> bool {
        self.renderer.headers(self.record).any(|(name, value)| test(&name, value.as_deref()))
    }
}
