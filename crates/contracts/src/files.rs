//! The files of a document as JSON trees, and the references between them.

use crate::error::Cause;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// The most bytes in all files of a document. GitHub's has a fifth of it.
const BYTES_MAX: u64 = 64 << 20;
const FILES_MAX: usize = 10_000;
/// The most values in a YAML file, and again the most that its aliases repeat.
const VALUES_MAX: usize = 5_000_000;
/// The same in a confined document, which shares its process with those of other authors.
const CONFINED_VALUES_MAX: usize = 200_000;
/// The most references in a row.
const HOPS_MAX: usize = 32;

/// The files that were read so far.
#[derive(Default)]
pub(crate) struct Files {
    trees: boxcar::Vec<File>,
    names: RefCell<BTreeSet<PathBuf>>,
    bytes: Cell<u64>,
    /// Whether references must stay in the folder of the first file.
    is_confined: bool,
}

struct File {
    /// Its canonical path, from which its references start.
    real: PathBuf,
    /// The path by which it was first named.
    name: PathBuf,
    tree: Value,
}

/// A value, and the file that its references start from.
#[derive(Clone, Copy)]
pub(crate) struct At<'a> {
    files: &'a Files,
    file: &'a File,
    pub(crate) value: &'a Value,
}

impl Files {
    pub(crate) fn confined() -> Self {
        Self { is_confined: true, ..Self::default() }
    }

    pub(crate) fn open(&self, path: &Path) -> Result<At<'_>, Cause> {
        self.open_as(path, path)
    }

    /// The paths by which files were named.
    pub(crate) fn into_names(self) -> Vec<PathBuf> {
        self.names.into_inner().into_iter().collect()
    }

    /// Opens `path`, and records it as `name`, which is the way to it with all links kept.
    fn open_as(&self, path: &Path, name: &Path) -> Result<At<'_>, Cause> {
        let real = path.canonicalize().map_err(|error| Cause::Io(error).in_file(path))?;
        // A link to a single file has none of that file's neighbours beside it.
        let leads_there = name == path || name.canonicalize().is_ok_and(|target| target == real);
        let name = if leads_there { name } else { path };
        self.names.borrow_mut().insert(name.to_owned());

        let already_read = self.trees.iter().find(|(_, file)| file.real.as_os_str() == real);
        let index = match already_read {
            Some((index, _)) => index,
            None => {
                let tree = self.read(&real).map_err(|cause| cause.in_file(path))?;
                self.trees.push(File { real, name: name.to_owned(), tree })
            }
        };
        let file = &self.trees[index];
        Ok(At { files: self, file, value: &file.tree })
    }

    fn read(&self, path: &Path) -> Result<Value, Cause> {
        let metadata = path.metadata()?;
        self.bytes.set(self.bytes.get().saturating_add(metadata.len()));
        if !metadata.is_file() {
            return Err(Cause::NoFile);
        } else if self.bytes.get() > BYTES_MAX || self.trees.count() == FILES_MAX {
            return Err(Cause::TooLarge { mebibytes: BYTES_MAX >> 20, files: FILES_MAX });
        }

        let text = String::from_utf8(fs::read(path)?).or(Err(Cause::Encoding))?;
        let text = text.trim_start_matches('\u{feff}');
        match serde_json::from_str(text) {
            Ok(tree) => return Ok(tree),
            Err(error) if path.extension().is_some_and(|extension| extension == "json") => {
                return Err(error.into());
            }
            Err(_) => {}
        }

        let values_max = if self.is_confined { CONFINED_VALUES_MAX } else { VALUES_MAX };
        // The reader of resource files does not fit: its limits are for small files, and in YAML 1.1 the country `NO` is false.
        let mut options = serde_saphyr::options! {
            strict_booleans: true,
            with_snippet: false,
            budget: serde_saphyr::budget! {
                max_events: 2 * values_max,
                max_nodes: values_max,
                max_depth: 100,
                enforce_alias_anchor_ratio: false,
            },
        };
        options.alias_limits.max_total_replayed_events = values_max;

        let tree = serde_saphyr::from_str_with_options(text, options);
        match tree.map_err(|error| Cause::Yaml(Box::new(error)))? {
            // As a schema it would accept everything. It is what a failed template leaves, or a file that is being written.
            Value::Null => Err(Cause::Empty),
            tree => Ok(tree),
        }
    }
}

impl<'a> At<'a> {
    /// The member `name`, or null.
    pub(crate) fn get(self, name: &str) -> Self {
        Self { value: &self.value[name], ..self }
    }

    pub(crate) fn text(self, name: &str) -> Option<&'a str> {
        self.value[name].as_str()
    }

    pub(crate) fn is(self, name: &str) -> bool {
        self.value[name] == true
    }

    pub(crate) fn members(self) -> impl Iterator<Item = (&'a str, Self)> {
        let members = self.value.as_object().into_iter().flatten();
        members.map(move |(name, value)| (name.as_str(), Self { value, ..self }))
    }

    pub(crate) fn items(self) -> impl Iterator<Item = Self> {
        self.value.as_array().into_iter().flatten().map(move |value| Self { value, ..self })
    }

    /// What `reference` points to.
    pub(crate) fn target(self, reference: &str) -> Result<Self, Cause> {
        let (file, pointer) = reference.split_once('#').unwrap_or((reference, ""));
        let [file, pointer] =
            [file, pointer].map(|part| percent_decode_str(part).decode_utf8_lossy());
        let root = if file.is_empty() {
            Self { value: &self.file.tree, ..self }
        } else if file.contains(':') || file.starts_with(['/', '\\']) {
            return Err(Cause::RemoteReference(reference.to_owned()));
        } else if self.files.is_confined && file.trim_start_matches("./").contains(['/', '\\']) {
            return Err(Cause::ReferenceLeavesFolder(reference.to_owned()));
        } else {
            let name = self.file.name.with_file_name(&*file);
            self.files.open_as(&self.file.real.with_file_name(&*file), &name)?
        };
        let missing = || Cause::DanglingReference(reference.to_owned());
        Ok(Self { value: root.value.pointer(&pointer).ok_or_else(missing)?, ..root })
    }

    /// This value, or what it refers to.
    pub(crate) fn resolved(mut self) -> Result<Self, Cause> {
        for _ in 0..=HOPS_MAX {
            let Some(reference) = self.text("$ref") else { return Ok(self) };
            self = self.target(reference)?;
        }
        Err(Cause::TooManyHops(HOPS_MAX))
    }
}
