//! The routes for users, ACLs, quotas, tenants and the audit log.

mod acls;
mod audit;
mod quotas;
mod tenants;
mod users;

use serde::Deserialize;
pub use users::set_scram_credential;

use super::Api;
use crate::ApiError;

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;

pub(super) fn routes(api: Api) -> Api {
    api.get("/users", users::list)
        .put("/users", users::set)
        .delete("/users", users::delete)
        .get("/acls", acls::list)
        .post("/acls", acls::create)
        .delete("/acls", acls::delete)
        .get("/quotas", quotas::list)
        .put("/quotas", quotas::set)
        .delete("/quotas", quotas::delete)
        .get("/tenants", tenants::list)
        .get("/tenants/detail", tenants::describe)
        .post("/tenants", tenants::create)
        .put("/tenants", tenants::alter)
        .put("/tenants/storage-limit", tenants::limit_storage)
        .delete("/tenants", tenants::delete)
        .get("/audit", audit::list)
        .described_by(include_str!("openapi.json"))
}

/// The search text and the page of a list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Listing {
    search: Search,
    offset: usize,
    limit: Option<usize>,
}

impl Listing {
    fn limit(&self) -> Result<usize, ApiError> {
        match self.limit.unwrap_or(PAGE_DEFAULT) {
            limit @ 1..=PAGE_MAX => Ok(limit),
            _ => Err(ApiError::bad_request(format!("`limit` must be from 1 to {PAGE_MAX}"))),
        }
    }

    /// The requested page, and the number of all items.
    fn page<T>(&self, items: Vec<T>) -> Result<(Vec<T>, usize), ApiError> {
        let total = items.len();
        Ok((items.into_iter().skip(self.offset).take(self.limit()?).collect(), total))
    }
}

/// A case-insensitive substring. The empty one matches every text.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(from = "String")]
struct Search(String);

impl From<String> for Search {
    fn from(text: String) -> Self {
        Self(text.to_lowercase())
    }
}

impl Search {
    fn matches(&self, text: &str) -> bool {
        self.0.is_empty() || text.to_lowercase().contains(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_bounded_and_reports_the_total() {
        let page = |offset, limit| {
            Listing { offset, limit: Some(limit), ..Listing::default() }.page(vec![1, 2, 3])
        };
        assert_eq!(page(1, 1), Ok((vec![2], 3)));
        assert_eq!(page(usize::MAX, PAGE_MAX), Ok((Vec::new(), 3)));
        assert!(page(0, 0).is_err() && page(0, PAGE_MAX + 1).is_err());
    }
}
