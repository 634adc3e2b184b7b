//! Finds the imports of a `.proto` file, on disk or built in.

use crate::{built_in, options};
use prost_reflect::prost_types::FileDescriptorProto;
use protox::{
    Error,
    file::{File, FileResolver},
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    rc::Rc,
};

const FILE_MAX: u64 = 16 << 20;
/// Deepest nesting of braces, since the parser recurses.
const DEPTH_MAX: usize = 64;
/// The folders that projects usually name in `protoc -I`.
const INCLUDED: [&str; 5] =
    ["proto", "third_party", "third_party/proto", "third_party/googleapis", "vendor"];

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is larger than {} MiB", FILE_MAX >> 20)]
    TooLarge,
    #[error("it is nested deeper than {DEPTH_MAX}")]
    TooDeep,
    #[error("it is not saved as UTF-8")]
    Encoding,
}

/// Where an import is looked for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Search {
    /// By its name, in the folders above the main file and among those built in.
    Exact,
    /// Also in [`INCLUDED`], and without leading folders such as `github.com/acme/shop/`.
    Wide,
    /// Among those built in, and without its folders beside the main file.
    Beside,
}

/// The imports of one main file. Clones share what was found, because the compiler keeps its resolver.
#[derive(Clone)]
pub(crate) struct Imports {
    main: PathBuf,
    search: Search,
    seen: Rc<RefCell<Seen>>,
}

#[derive(Default)]
struct Seen {
    paths: BTreeMap<String, PathBuf>,
    missing: BTreeSet<String>,
}

impl Imports {
    pub(crate) fn new(main: &Path, search: Search) -> Self {
        Self { main: main.to_owned(), search, seen: Rc::default() }
    }

    /// The file that was read for the import `name`.
    pub(crate) fn path(&self, name: &str) -> Option<PathBuf> {
        self.seen.borrow().paths.get(name).cloned()
    }

    /// The imports that were not found.
    pub(crate) fn missing(&self) -> Vec<String> {
        self.seen.borrow().missing.iter().cloned().collect()
    }

    fn find(&self, name: &str) -> Option<PathBuf> {
        if self.search != Search::Beside {
            return above(&self.main, name).find(|path| path.is_file());
        }
        let path = self.main.with_file_name(Path::new(name).file_name()?);
        let is_namesake = name.contains('/') && (path == self.main || built_in::open(name).is_ok());
        (!is_namesake && path.is_file()).then_some(path)
    }

    fn parse(&self, name: &str, path: &Path) -> Result<File, Error> {
        let paths = &mut self.seen.borrow_mut().paths;
        // A file that is imported by two names would declare everything twice.
        if let Some((first, _)) = paths.iter().find(|(first, read)| *read == path && *first != name)
        {
            return Ok(alias(name, first));
        }
        paths.insert(name.to_owned(), path.to_owned());
        let text =
            read(path).map_err(|cause| Error::new(format!("{}: {cause}", path.display())))?;
        let mut file = File::from_source(name, text.trim_start_matches('\u{feff}'))?.into();
        options::drop_custom(&mut file);
        Ok(file.into())
    }

    fn search_widely(&self, name: &str) -> Option<Result<File, Error>> {
        if let Some(path) =
            INCLUDED.iter().find_map(|folder| self.find(&format!("{folder}/{name}")))
        {
            return Some(self.parse(name, &path));
        }
        // One folder has to match, since names such as `common.proto` are everywhere.
        let tails = name.match_indices('/').map(|(at, _)| &name[at + 1..]);
        tails.filter(|tail| tail.contains('/')).find_map(|tail| match self.find(tail) {
            Some(path) => (path != self.main).then(|| self.parse(name, &path)),
            None => built_in::open(tail).is_ok().then(|| Ok(alias(name, tail))),
        })
    }
}

impl FileResolver for Imports {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        if let Some(path) = self.find(name) {
            return self.parse(name, &path);
        }
        match built_in::open(name) {
            Err(error) if error.is_file_not_found() => {}
            found => return found,
        }
        if self.search == Search::Wide
            && let Some(found) = self.search_widely(name)
        {
            return found;
        }

        // An empty file does if only its options are used. If a type is used, the compiler fails there.
        self.seen.borrow_mut().missing.insert(name.to_owned());
        File::from_source(name, "")
    }
}

/// `name` in each folder above `file`, the nearest first.
pub(crate) fn above(file: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    file.ancestors().skip(1).map(move |folder| folder.join(name))
}

/// A file that has nothing but `import public` of `target`. That must be no alias itself: the compiler follows only one.
fn alias(name: &str, target: &str) -> File {
    File::from(FileDescriptorProto {
        name: Some(name.to_owned()),
        dependency: vec![target.to_owned()],
        public_dependency: vec![0],
        ..FileDescriptorProto::default()
    })
}

fn read(path: &Path) -> Result<String, ReadError> {
    let mut bytes = Vec::new();
    if fs::File::open(path)?.take(FILE_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_MAX {
        return Err(ReadError::TooLarge);
    }
    let mut depth = 0_usize;
    for byte in &bytes {
        depth = (depth + usize::from(*byte == b'{')).saturating_sub(usize::from(*byte == b'}'));
        if depth > DEPTH_MAX {
            return Err(ReadError::TooDeep);
        }
    }
    String::from_utf8(bytes).map_err(|_| ReadError::Encoding)
}
