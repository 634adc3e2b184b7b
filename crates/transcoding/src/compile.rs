//! Compiles a `.proto` file with its imports.

use crate::{
    LoadError,
    imports::{self, Imports, Search},
};
use prost_reflect::{FileDescriptor, MessageDescriptor};
use protox::{Compiler, Error};
use std::{
    fs,
    path::{Path, PathBuf},
};

const DETAILS: &str = "google/rpc/error_details.proto";

/// The compiled file, and the paths of all that were read for it.
pub(crate) fn compile(
    proto: &Path,
    search: Search,
) -> Result<(FileDescriptor, Vec<PathBuf>), LoadError> {
    let failed = |cause| LoadError::Path { file: proto.to_owned(), cause };
    // Links are kept, as a mounted ConfigMap changes by them. With `..`, the ancestors of a path would not be those above it.
    let climbs = proto.iter().any(|part| part == "..");
    let path = if climbs { fs::canonicalize(proto) } else { std::path::absolute(proto) };
    let path = path.map_err(failed)?;
    let name = match path.file_name().and_then(|name| name.to_str()) {
        Some(name) if path.is_file() => name,
        _ => return Err(LoadError::NoFile(proto.to_owned())),
    };
    let mut imports = Imports::new(&path, search);
    let mut compiled = open(name, &imports);

    // The wide search guesses, so it must have no say about a file that compiles without it.
    if search == Search::Exact && compiled.is_err() && !imports.missing().is_empty() {
        imports = Imports::new(&path, Search::Wide);
        compiled = open(name, &imports);
    }
    let mut compiler =
        compiled.map_err(|error| LoadError::Compiler(explain(&error, proto, &imports)))?;

    // An `Any` may hold these without an import. One that conflicts with the user's own is left out.
    let well_known = ["any", "empty", "field_mask", "struct", "timestamp", "wrappers"];
    for name in well_known
        .map(|name| format!("google/protobuf/{name}.proto"))
        .iter()
        .map(String::as_str)
        .chain([DETAILS])
    {
        drop(compiler.open_file(name));
    }

    let named = std::path::absolute(proto).map_err(failed)?;
    let as_named = |import: &str| {
        if import == name {
            return Some(named.clone());
        }
        let read = imports.path(import)?;
        Some(way_to(&named, &read, import).unwrap_or(read))
    };

    let files = compiler.files().filter_map(|file| as_named(file.name())).collect();
    let pool = compiler.descriptor_pool();
    // The entry of a `map<..>` has no line. One that is written by hand can be malformed, on which the libraries panic.
    for entry in pool.all_messages().filter(MessageDescriptor::is_map_entry) {
        let file = entry.parent_file();
        if let Some((path, line)) = imports.path(file.name()).zip(line_of(&file, entry.path())) {
            return Err(LoadError::MapEntry { file: path, line });
        }
    }
    let main = pool.get_file_by_name(name).ok_or_else(|| LoadError::Empty(proto.to_owned()))?;
    Ok((main, files))
}

/// The line of the declaration at `path`.
pub(crate) fn line_of(file: &FileDescriptor, path: &[i32]) -> Option<i32> {
    let places = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
    Some(places.iter().find(|place| place.path == path)?.span.first()? + 1)
}

fn open(name: &str, imports: &Imports) -> Result<Compiler, Error> {
    let mut compiler = Compiler::with_file_resolver(imports.clone());
    compiler.include_source_info(true).open_file(name)?;
    Ok(compiler)
}

fn explain(error: &Error, proto: &Path, imports: &Imports) -> String {
    let Some(name) = error.file() else { return error.to_string() };
    // The debug form has the line and column, after the name by which the file is imported.
    let text = format!("{error:?}");
    let text = match imports.path(name).zip(text.strip_prefix(name)) {
        Some((path, rest)) => format!("{}{rest}", path.display()),
        None => format!("{}: {text}", proto.display()),
    };
    let missing = imports.missing();
    if error.is_parse() || missing.is_empty() {
        return text;
    }
    format!("{text}; imports that were not found: {}", missing.join(", "))
}

/// The path of `name` in a folder above `main` that leads to the same file as `read`.
fn way_to(main: &Path, read: &Path, name: &str) -> Option<PathBuf> {
    let real = fs::canonicalize(read).ok()?;
    imports::above(main, name)
        .find(|path| fs::canonicalize(path).is_ok_and(|target| target == real))
}
