//! The headers that travel beside an event.

use std::{ops::Deref, sync::Arc};

use ottla_client::Header;

/// A record's headers, which its results share. Only persistent queries read them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Headers(Option<Arc<[Header]>>);

impl Headers {
    pub(crate) fn new(headers: Vec<Header>) -> Self {
        Self((!headers.is_empty()).then(|| headers.into()))
    }
}

impl Deref for Headers {
    type Target = [Header];

    fn deref(&self) -> &[Header] {
        self.0.as_deref().unwrap_or_default()
    }
}

/// The approximate memory use. It also exceeds the size of the headers in a batch.
pub(crate) fn headers_size(headers: &[Header]) -> usize {
    let size = |it: &Header| it.name.len() + it.value.as_ref().map_or(0, |value| value.len());
    headers.iter().map(|header| size_of::<Header>() + size(header)).sum()
}
