//! The setting `cells`: which tenants of an app are served in which namespace.

use super::{
    fields::{ComponentFields, texts},
    mistake::Mistake,
};
use outrigger_calls::Cells;
use serde_json::Value;
use std::collections::HashMap;

/// The cells by app id. A mistake would send tenants to a cell without their data, so nothing is passed over.
pub(super) fn read(value: Option<&Value>) -> Result<HashMap<String, Cells>, Mistake> {
    let apps = ComponentFields::new(value)
        .map_err(|_| Mistake::shape("cells", "be a mapping from app ids"))?;
    let mut by_app_id = HashMap::new();
    for (app_id, value) in apps.0 {
        let cells = of_app(&value).map_err(|mistake| mistake.at(format!("cells.{app_id}")))?;
        by_app_id.insert(app_id, cells);
    }
    Ok(by_app_id)
}

fn of_app(value: &Value) -> Result<Cells, Mistake> {
    let mut fields =
        ComponentFields::new(Some(value)).map_err(|_| Mistake::shape("it", "be a mapping"))?;
    let header = fields.text("header")?.and_then(|name| name.trim().parse().ok());
    let hashed = fields.take("hashed").map_or(Some(Vec::new()), |value| texts(&value));
    let pins = fields.take("pins").map(serde_json::from_value).transpose();
    let cells = Cells {
        header: header
            .ok_or_else(|| Mistake::shape("header", "name the header with the tenant"))?,
        hashed: hashed.ok_or_else(|| Mistake::shape("hashed", "be a list of cells"))?,
        pins: pins.map_err(|_| Mistake::shape("pins", "map tenants to cells"))?.unwrap_or_default(),
    };
    if let Some(name) = fields.unread().next() {
        return Err(Mistake::UnknownFieldOfCells(name.clone()));
    }
    if let Some(cell) = cells.hashed.iter().chain(cells.pins.values()).find(|cell| !is_name(cell)) {
        return Err(Mistake::CellName(cell.clone()));
    }
    Ok(cells)
}

fn is_name(cell: &str) -> bool {
    !cell.is_empty()
        && cell.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}
