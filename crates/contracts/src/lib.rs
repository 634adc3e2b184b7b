//! # Contracts: OpenAPI 3.0 and 3.1 documents
//!
//! A [`Contract`] checks requests against a document, and [`diff()`] finds what a new version of a document breaks. Both read
//! the document and the files that it refers to, and nothing else.
#![forbid(unsafe_code)]

mod check;
mod diff;
mod document;
mod error;
mod files;
mod media;
mod schemas;
mod servers;
mod template;
mod typos;

pub use check::{BodyRule, Contract, Violation};
pub use diff::{Change, Verdict, diff};
pub use error::DocumentError;

/// The longest place or message, in characters. Both can quote a request or a document.
const TEXT_MAX: usize = 300;

fn bounded(text: impl std::fmt::Display) -> String {
    let text = text.to_string();
    let mut characters =
        text.chars().map(|character| if character.is_control() { ' ' } else { character });
    let head: String = characters.by_ref().take(TEXT_MAX - 1).collect();
    if characters.next().is_some() { head + "\u{2026}" } else { head }
}
