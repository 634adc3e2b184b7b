//! # Commit: the git commit that the binary is built from
//!
//! This is a macro because a build script that runs again has its whole package compiled again, and every package above it.
//! After a new commit, only the target that calls [`commit!`] is compiled again. So call it only in a `main.rs`.
#![forbid(unsafe_code)]

mod checkout;

use checkout::Checkout;
use proc_macro::TokenStream;
use std::{env, path::Path};

/// Names the commit for a build without `.git`. It takes precedence over the checkout.
const VARIABLE: &str = "OUTRIGGER_BUILD_COMMIT";
/// The root of the project, from the folder of the calling crate.
const ROOT: &str = "../..";

/// The hash of the commit as an `Option<&'static str>`; `None` if it is not known.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let checkout = from_variable().or_else(|| {
        let package = env::var_os("CARGO_MANIFEST_DIR")?;
        Checkout::at(&Path::new(&package).join(ROOT))
    });
    // Cargo learns from these unused constants what the caller depends on. They do not end up in the binary.
    let mut code = format!("const _: Option<&str> = option_env!({VARIABLE:?});");
    let files = checkout.iter().flat_map(|checkout| &checkout.files);
    for file in files.filter_map(|file| file.to_str()) {
        code.push_str(&format!("const _: &[u8] = include_bytes!({file:?});"));
    }
    let commit = checkout.map(|checkout| checkout.commit);
    format!("{{ {code} {commit:?} }}").parse().expect("quoted strings are valid Rust")
}

fn from_variable() -> Option<Checkout> {
    let commit = env::var(VARIABLE).ok().filter(|text| checkout::is_hash(text))?;
    Some(Checkout { commit, files: Vec::new() })
}
