//! How large is the binary?

use crate::{process, report::Figure};
use anyhow::Result;

pub(crate) fn run() -> Result<Vec<Figure>> {
    let bytes = std::fs::metadata(process::binary()?)?.len();
    Ok(vec![Figure::new("size of the binary", format!("{:.1} MB", bytes as f64 / 1e6))])
}
