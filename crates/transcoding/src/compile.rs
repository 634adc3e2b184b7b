//! Finds a `.proto` file's imports, on disk or built in, and compiles them.

use prost_reflect::{FileDescriptor, MessageDescriptor};
use protox::{
    Compiler, Error,
    file::{File, FileResolver, GoogleFileResolver},
};
use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
};

const FILE_MAX: u64 = 16 << 20;
/// Deepest nesting of braces, since the parser recurses.
const DEPTH_MAX: usize = 64;
const DETAILS: &str = "google/rpc/error_details.proto";
const BUILT_IN: [(&str, &str); 4] = [
    ("google/api/annotations.proto", include_str!("../proto/google/api/annotations.proto")),
    ("google/api/field_behavior.proto", include_str!("../proto/google/api/field_behavior.proto")),
    ("google/api/http.proto", include_str!("../proto/google/api/http.proto")),
    (DETAILS, include_str!("../proto/google/rpc/error_details.proto")),
];

/// The compiled file, and the paths of all that were read for it.
pub(crate) fn compile(proto: &Path) -> Result<(FileDescriptor, Vec<PathBuf>), String> {
    let failed = |cause: &dyn ToString| format!("{}: {}", proto.display(), cause.to_string());
    // Links are kept, as a mounted ConfigMap changes by them. With `..`, the ancestors of a path would not be those above it.
    let climbs = proto.iter().any(|part| part == "..");
    let path = if climbs { fs::canonicalize(proto) } else { std::path::absolute(proto) };
    let path = path.map_err(|error| failed(&error))?;
    let name = path.file_name().and_then(|name| name.to_str()).filter(|_| path.is_file());
    let name = name.ok_or_else(|| failed(&"there is no such file"))?;
    let folders = Folders(path.clone());
    let mut compiler = Compiler::with_file_resolver(folders.clone());
    compiler.include_source_info(true).open_file(name).map_err(|error| {
        // The debug form has the line and column, after the name by which the file is imported.
        let text = format!("{error:?}");
        let place =
            error.file().and_then(|name| Some((folders.find(name)?, text.strip_prefix(name)?)));
        match place {
            Some((path, rest)) => format!("{}{rest}", path.display()),
            None if error.file().is_none() => error.to_string(),
            None => failed(&text),
        }
    })?;
    // An `Any` may hold these without an import. One that conflicts with the user's own is left out.
    let known = ["any", "empty", "field_mask", "struct", "timestamp", "wrappers"];
    for name in known
        .map(|name| format!("google/protobuf/{name}.proto"))
        .iter()
        .map(String::as_str)
        .chain([DETAILS])
    {
        drop(compiler.open_file(name));
    }
    let named = Folders(std::path::absolute(proto).map_err(|error| failed(&error))?);
    let as_named = |import: &str| {
        if import == name {
            return Some(named.0.clone());
        }
        let read = folders.find(import)?;
        Some(named.way_to(&read, import).unwrap_or(read))
    };
    let files = compiler.files().filter_map(|file| as_named(file.name())).collect();
    let pool = compiler.descriptor_pool();
    // The entry of a `map<..>` has no line. One that is written by hand can be malformed, on which the libraries panic.
    for entry in pool.all_messages().filter(MessageDescriptor::is_map_entry) {
        let file = entry.parent_file();
        if let Some((path, line)) = folders.find(file.name()).zip(line_of(&file, entry.path())) {
            return Err(format!("{}:{line}: write map<..> instead of map_entry", path.display()));
        }
    }
    Ok((pool.get_file_by_name(name).ok_or_else(|| failed(&"it is empty"))?, files))
}

/// The line of the declaration at `path`.
pub(crate) fn line_of(file: &FileDescriptor, path: &[i32]) -> Option<i32> {
    let places = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
    Some(places.iter().find(|place| place.path == path)?.span.first()? + 1)
}

/// The folders above a file, the nearest first.
#[derive(Clone)]
struct Folders(PathBuf);

impl Folders {
    fn find(&self, name: &str) -> Option<PathBuf> {
        self.0.ancestors().skip(1).map(|folder| folder.join(name)).find(|path| path.is_file())
    }

    /// The path of `name` in one of these folders that leads to the same file as `read`.
    fn way_to(&self, read: &Path, name: &str) -> Option<PathBuf> {
        let real = fs::canonicalize(read).ok()?;
        let mut paths = self.0.ancestors().skip(1).map(|folder| folder.join(name));
        paths.find(|path| fs::canonicalize(path).is_ok_and(|it| it == real))
    }
}

impl FileResolver for Folders {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        if let Some(path) = self.find(name) {
            let text =
                read(&path).map_err(|cause| Error::new(format!("{}: {cause}", path.display())))?;
            return File::from_source(name, text.trim_start_matches('\u{feff}'));
        }
        match BUILT_IN.iter().find(|(known, _)| *known == name) {
            Some((_, text)) => File::from_source(name, text),
            None => GoogleFileResolver::new().open_file(name),
        }
    }
}

fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read =
        fs::File::open(path).and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > FILE_MAX {
        return Err(format!("it is larger than {} MiB", FILE_MAX >> 20));
    }
    let mut depth = 0_usize;
    for byte in &bytes {
        depth = (depth + usize::from(*byte == b'{')).saturating_sub(usize::from(*byte == b'}'));
        if depth > DEPTH_MAX {
            return Err(format!("it is nested deeper than {DEPTH_MAX}"));
        }
    }
    String::from_utf8(bytes).map_err(|_| "it is not saved as UTF-8".to_owned())
}
