//! Cells: an app runs in several namespaces, each with a store of its own, and a header of the call decides which one gets it.

use super::Directory;
use crate::CallError;
use http::{HeaderMap, HeaderName};
use outrigger_resilience::{sticky_key, sticky_score};
use std::collections::BTreeMap;

/// How the tenants of one app are spread over its cells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cells {
    /// The header that names the tenant.
    pub header: HeaderName,
    /// The cells of the tenants without a pin, in any order.
    pub hashed: Vec<String>,
    /// The cell of each pinned tenant.
    pub pins: BTreeMap<String, String>,
}

impl Cells {
    /// The cell of `tenant`. Data is kept there, so the hash must never change.
    #[must_use]
    pub fn of(&self, tenant: &str) -> Option<&str> {
        let key = sticky_key(tenant.as_bytes());
        let score = |cell: &String| sticky_score(key, sticky_key(cell.as_bytes()), 1.0);
        let hashed = || self.hashed.iter().max_by(|one, other| score(one).total_cmp(&score(other)));
        self.pins.get(tenant).or_else(hashed).map(String::as_str)
    }
}

impl Directory {
    /// The address `id.cell` for a call with these headers, if `address` is the id of an app that has cells.
    ///
    /// # Errors
    /// [`CallError::NoTenant`] or [`CallError::BadTarget`] if the headers lead to no cell.
    pub fn in_cell(&self, address: &str, headers: &HeaderMap) -> Result<Option<String>, CallError> {
        let lookup = self.lookup.load();
        let Some(by_app_id) =
            lookup.as_ref().map(|lookup| lookup.cells()).filter(|by_app_id| !by_app_id.is_empty())
        else {
            return Ok(None);
        };
        let app = percent_encoding::percent_decode_str(address).decode_utf8_lossy();
        let Some(cells) = by_app_id.get(&*app) else { return Ok(None) };

        let refused = |reason| CallError::BadTarget { target: address.to_owned(), reason };
        let mut values = headers.get_all(&cells.header).iter();
        let tenant = values.next().and_then(|value| std::str::from_utf8(value.as_bytes()).ok());
        let tenant = tenant.map(str::trim).filter(|tenant| {
            !tenant.is_empty() && !tenant.contains(',') && values.next().is_none()
        });
        let tenant = tenant.ok_or_else(|| CallError::NoTenant {
            app: app.to_string(),
            header: cells.header.to_string(),
        })?;
        let cell =
            cells.of(tenant).ok_or_else(|| refused("the tenant is pinned to none of its cells"))?;
        Ok(Some(format!("{app}.{cell}")))
    }

    /// Whether `address` is one cell of an app, and these headers name a tenant of another.
    #[must_use]
    pub fn is_other_cell(&self, address: &str, headers: &HeaderMap) -> bool {
        let tenants_cell =
            address.split_once('.').and_then(|(app, _)| self.in_cell(app, headers).ok()?);
        tenants_cell.is_some_and(|cell| cell != address)
    }
}

#[cfg(test)]
mod tests {
    use super::Cells;

    #[test]
    fn a_tenant_keeps_its_cell() {
        let mut cells = Cells {
            header: http::HeaderName::from_static("tenant"),
            hashed: ["a", "b", "c"].map(str::to_owned).into(),
            pins: [("7".to_owned(), "d".to_owned())].into(),
        };
        for _ in 0..2 {
            let all: String = (0..16).filter_map(|it| cells.of(&it.to_string())).collect();
            assert_eq!(all, "aaaaacadbbbaacba");
            cells.hashed.reverse();
        }
    }
}
