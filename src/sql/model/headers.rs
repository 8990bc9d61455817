//! The headers that travel beside an event.

use std::{ops::Deref, sync::Arc};

use ottla_client::Header;

use super::Original;

/// A record's headers, which its results share. Only persistent queries read them.
///
/// If the query copies the record's key or value, that travels with them, but only within a task.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Headers(Option<Arc<Shared>>);

#[derive(Debug, PartialEq)]
struct Shared {
    headers: Vec<Header>,
    originals: [Option<Original>; 2],
}

impl Headers {
    pub(crate) fn new(headers: Vec<Header>) -> Self {
        Self::with_originals(headers, [None, None])
    }

    pub(crate) fn with_originals(headers: Vec<Header>, originals: [Option<Original>; 2]) -> Self {
        let is_empty = headers.is_empty() && originals.iter().all(Option::is_none);
        Self((!is_empty).then(|| Arc::new(Shared { headers, originals })))
    }

    /// The key and the value.
    pub(crate) fn originals(&self) -> [Option<&Original>; 2] {
        self.0.as_ref().map_or([None, None], |it| it.originals.each_ref().map(Option::as_ref))
    }

    /// The approximate memory use.
    pub(crate) fn size(&self) -> usize {
        let originals = self.originals().into_iter().flatten();
        headers_size(self) + originals.map(Original::size).sum::<usize>()
    }
}

impl Deref for Headers {
    type Target = [Header];

    fn deref(&self) -> &[Header] {
        self.0.as_ref().map_or(&[], |it| &it.headers)
    }
}

/// The approximate memory use. It also exceeds the size of the headers in a batch.
pub(crate) fn headers_size(headers: &[Header]) -> usize {
    let size = |it: &Header| it.name.len() + it.value.as_ref().map_or(0, |value| value.len());
    headers.iter().map(|header| size_of::<Header>() + size(header)).sum()
}
