//! Reads the modules of a crate: what each defines, imports and mentions. Code for tests is left out.

use crate::{tidy::tokens::Tokens, tree::Tree};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

/// The index of a module in the result of [`read`].
pub(super) type ModuleId = usize;
pub(super) const ROOT: ModuleId = 0;

/// A path as it is written, such as `["crate", "a", "B"]`.
pub(super) type Segments<'a> = Vec<&'a str>;

#[derive(Default)]
pub(super) struct Module<'a> {
    pub(super) name: &'a str,
    pub(super) parent: Option<ModuleId>,
    pub(super) file: PathBuf,
    pub(super) children: BTreeMap<&'a str, ModuleId>,
    /// The names of its items, other than modules and type aliases.
    pub(super) items: BTreeSet<&'a str>,
    /// What the names stand for that `use` and `type` introduce.
    pub(super) aliases: BTreeMap<&'a str, Vec<Segments<'a>>>,
    /// The paths before each `::*`.
    pub(super) globs: Vec<Segments<'a>>,
    /// The macros that `#[macro_export]` puts into the root of the crate.
    pub(super) exported_macros: Vec<&'a str>,
    /// The functions of its inherent `impl` blocks, each as the path of the type and its name.
    pub(super) methods: Vec<(Segments<'a>, &'a str)>,
    /// The paths in its code, with the first line of each. A call of a method appears as `Type::method`, if the type is known.
    pub(super) mentions: BTreeMap<Segments<'a>, usize>,
}

/// The modules of the crate whose root is the file `root`.
pub(super) fn read<'a>(tree: &'a Tree, name: &'a str, root: &Path) -> Vec<Module<'a>> {
    let mut modules = vec![Module { name, ..Module::default() }];
    read_file(tree, &mut modules, ROOT, root, root.parent().unwrap_or(root));
    modules
}

/// `folder` has the files of the module's children.
fn read_file<'a>(
    tree: &'a Tree,
    modules: &mut Vec<Module<'a>>,
    module: ModuleId,
    file: &Path,
    folder: &Path,
) {
    modules[module].file = file.to_owned();
    let tokens = Tokens::of(tree.text(file).unwrap_or_default());
    let mut reader = Reader { tree, modules, tokens: &tokens, module, folder };
    reader.code(0, tokens.len(), &mut Scope::default());
}

/// What is known at a place in the code.
#[derive(Default)]
struct Scope<'a> {
    place: Place,
    /// The types of `self`, `Self` and the function's parameters.
    types: BTreeMap<&'a str, Segments<'a>>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Place {
    #[default]
    Module,
    InherentImpl,
    /// In a function, a trait, or the `impl` of a trait.
    Elsewhere,
}

/// Reads the tokens of one module. A method that is given the index of a construct returns the index at which to go on.
struct Reader<'a, 'r> {
    tree: &'a Tree,
    modules: &'r mut Vec<Module<'a>>,
    tokens: &'r Tokens<'a>,
    module: ModuleId,
    folder: &'r Path,
}

impl<'a> Reader<'a, '_> {
    fn module(&mut self) -> &mut Module<'a> {
        &mut self.modules[self.module]
    }

    fn mention(&mut self, path: Segments<'a>, at: usize) {
        let line = self.tokens.at(at).line;
        self.module().mentions.entry(path).or_insert(line);
    }

    fn code(&mut self, mut at: usize, end: usize, scope: &mut Scope<'a>) {
        let tokens = self.tokens;
        while at < end {
            let token = tokens.at(at);
            if !token.is_word {
                at = if token.text == "#" { self.attribute(at) } else { at + 1 };
                continue;
            }

            let next = tokens.at(at + 1);
            at = match token.text {
                "mod" if next.is_word => self.child(at + 1),
                "use" if next.text != "<" => self.import(at),
                "fn" if next.is_word => self.function(at + 1, scope),
                "impl" if begins_item(tokens, at) => self.implementation(at + 1),
                "type" if next.is_word && scope.place == Place::Module => self.type_alias(at + 1),
                "trait" if next.is_word => {
                    self.module().items.insert(next.text);
                    let end = tokens.after(tokens.find(at, &["{", ";"]));
                    self.code(
                        at + 2,
                        end,
                        &mut Scope { place: Place::Elsewhere, ..Scope::default() },
                    );
                    end
                }
                "struct" | "enum" | "const" | "static" if scope.place == Place::Module => {
                    self.module().items.insert(next.text);
                    at + 1
                }
                "macro_rules" => {
                    self.module().items.insert(tokens.text(at + 2));
                    at + 1
                }
                "let" | "for" => {
                    // The pattern may give the name of a parameter to a value of another type.
                    for shadowing in at..tokens.find(at, &["=", "in", ";", "{"]) {
                        scope.types.remove(tokens.text(shadowing));
                    }
                    at + 1
                }
                _ => self.path(at, scope),
            };
        }
    }

    fn attribute(&mut self, hash: usize) -> usize {
        let tokens = self.tokens;
        let is_inner = tokens.text(hash + 1) == "!";
        let open = hash + 1 + usize::from(is_inner);
        if tokens.text(open + 1) == "macro_export" {
            let name = tokens.text(tokens.find(open, &["!"]) + 1);
            self.module().exported_macros.push(name);
        }
        if tokens.text(open + 1) != "cfg" || !needs_test(tokens, open + 3) {
            return hash + 1;
        }
        if is_inner { tokens.find(open, &[]) } else { end_of_item(tokens, tokens.after(open)) }
    }

    fn child(&mut self, name_at: usize) -> usize {
        let tokens = self.tokens;
        let name = tokens.text(name_at);
        let child = self.modules.len();
        let file = self.module().file.clone();
        self.module().children.insert(name, child);
        self.modules.push(Module { name, parent: Some(self.module), file, ..Module::default() });

        let folder = &self.folder.join(name);
        let end = tokens.after(name_at + 1);
        if tokens.text(name_at + 1) == "{" {
            let modules = &mut *self.modules;
            let mut inline = Reader { tree: self.tree, modules, tokens, module: child, folder };
            inline.code(name_at + 2, end, &mut Scope::default());
        } else {
            let beside = folder.with_extension("rs");
            let file = if self.tree.is_file(&beside) { beside } else { folder.join("mod.rs") };
            read_file(self.tree, self.modules, child, &file, folder);
        }
        end
    }

    fn import(&mut self, keyword: usize) -> usize {
        // A re-export only gives an item another name. Whoever uses that name depends on the item.
        let is_reexport = matches!(self.tokens.before(keyword), "pub" | ")");
        self.use_tree(keyword + 1, Vec::new(), is_reexport);
        self.tokens.find(keyword, &[";"])
    }

    fn use_tree(&mut self, start: usize, mut path: Segments<'a>, is_reexport: bool) {
        let tokens = self.tokens;
        let (segments, end) = path_at(tokens, start);
        if path.is_empty() || segments != ["self"] {
            path.extend(segments);
        }

        let rest = if end > start && tokens.text(end) == "::" { end + 1 } else { end };
        match tokens.text(rest) {
            "{" => {
                let mut branch = rest + 1;
                while branch < tokens.after(rest) - 1 {
                    self.use_tree(branch, path.clone(), is_reexport);
                    branch = tokens.find(branch, &[","]) + 1;
                }
            }
            "*" => self.module().globs.push(path),
            following => {
                let Some(&last) = path.last() else { return };
                let name = if following == "as" { tokens.text(rest + 1) } else { last };
                if name != "_" {
                    self.module().aliases.entry(name).or_default().push(path.clone());
                }
                // A trait is used without being named again.
                if !is_reexport {
                    self.mention(path, start);
                }
            }
        }
    }

    fn type_alias(&mut self, name_at: usize) -> usize {
        let tokens = self.tokens;
        let equals = tokens.find(name_at, &["=", ";"]);
        let starts = (equals..tokens.find(equals, &[";"]))
            .filter(|&at| tokens.at(at).is_word && tokens.before(at) != "::");
        let name = tokens.text(name_at);
        // An alias for one type is a re-export by other means. One that combines types is an item of its own.
        match Vec::from_iter(starts)[..] {
            [only] => self.module().aliases.entry(name).or_default().push(path_at(tokens, only).0),
            _ => _ = self.module().items.insert(name),
        }
        name_at + 1
    }

    fn implementation(&mut self, start: usize) -> usize {
        let tokens = self.tokens;
        let head_end = tokens.find(start, &["where", "{"]);
        let keyword_for = tokens.find(start, &["for", "where", "{"]);
        let (place, type_at) = if keyword_for == head_end {
            (Place::InherentImpl, after_generics(tokens, start))
        } else {
            (Place::Elsewhere, keyword_for + 1)
        };
        let own_type = named_type(tokens, type_at);
        let types = BTreeMap::from([("self", own_type.clone()), ("Self", own_type)]);
        let end = tokens.after(tokens.find(head_end, &["{"]));
        self.code(start, end, &mut Scope { place, types });
        end
    }

    fn function(&mut self, name_at: usize, outer: &Scope<'a>) -> usize {
        let tokens = self.tokens;
        let name = tokens.text(name_at);
        match (outer.place, outer.types.get("Self")) {
            (Place::Module, _) => _ = self.module().items.insert(name),
            (Place::InherentImpl, Some(owner)) => self.module().methods.push((owner.clone(), name)),
            _ => {}
        }

        let mut types = outer.types.clone();
        let parameters = after_generics(tokens, name_at + 1);
        for colon in parameters..tokens.after(parameters) {
            if tokens.text(colon) == ":" && tokens.before(colon) != "self" {
                let written = named_type(tokens, colon + 1);
                let own_type = if written == ["Self"] { outer.types.get("Self") } else { None };
                types.insert(tokens.before(colon), own_type.cloned().unwrap_or(written));
            }
        }
        let end = tokens.after(tokens.find(parameters, &["{", ";"]));
        self.code(name_at + 1, end, &mut Scope { place: Place::Elsewhere, types });
        end
    }

    fn path(&mut self, start: usize, scope: &Scope<'a>) -> usize {
        let tokens = self.tokens;
        let (path, end) = path_at(tokens, start);
        let before = tokens.before(start);
        let is_member = before == "." && tokens.before(start - 1) != ".";
        if is_member || before == "::" {
            return end;
        }

        let member = match path[..] {
            ["Self", member, ..] => Some(member),
            [_] if tokens.text(end) == "." && matches!(tokens.text(end + 2), "(" | "::") => {
                Some(tokens.text(end + 1))
            }
            _ => None,
        };

        if let Some(member) = member
            && let Some(owner) = scope.types.get(path[0])
        {
            self.mention([owner, &[member][..]].concat(), start);
        } else if path.len() > 1 || tokens.text(end) != ":" {
            self.mention(path, start);
        }
        end
    }
}

/// The path that begins at `at`, which may be empty, and the index after it.
fn path_at<'a>(tokens: &Tokens<'a>, mut at: usize) -> (Segments<'a>, usize) {
    let mut path = Vec::new();
    while tokens.at(at).is_word {
        path.push(tokens.text(at));
        if tokens.text(at + 1) != "::" || !tokens.at(at + 2).is_word {
            return (path, at + 1);
        }
        at += 2;
    }
    (path, at)
}

/// The path of the type that begins at `at`, without the references and pointers through which its methods are called.
fn named_type<'a>(tokens: &Tokens<'a>, mut at: usize) -> Segments<'a> {
    loop {
        let text = tokens.text(at);
        if matches!(text, "&" | "mut") || text.starts_with('\'') {
            at += 1;
        } else if matches!(text, "Arc" | "Box" | "Rc") && tokens.text(at + 1) == "<" {
            at += 2;
        } else {
            return path_at(tokens, at).0;
        }
    }
}

/// The index after the `<..>` at `at`, if there is one.
fn after_generics(tokens: &Tokens<'_>, mut at: usize) -> usize {
    let mut depth = 0;
    loop {
        match tokens.text(at) {
            "<" => depth += 1,
            "" => return at,
            _ if depth == 0 => return at,
            ">" if tokens.before(at) != "-" => depth -= 1,
            _ => {}
        }
        at = tokens.after(at);
        if depth == 0 {
            return at;
        }
    }
}

/// Tells an `impl` block from the type `impl Trait`.
fn begins_item(tokens: &Tokens<'_>, at: usize) -> bool {
    matches!(tokens.before(at), "" | ";" | "{" | "}" | "]" | "unsafe")
}

/// Whether the condition of a `cfg` that begins at `at` holds only in tests.
fn needs_test(tokens: &Tokens<'_>, at: usize) -> bool {
    match tokens.text(at) {
        "test" => true,
        "all" => tokens.text(tokens.find(at + 2, &["test"])) == "test",
        _ => false,
    }
}

/// The index after the item, statement, field or arm that begins at `at`.
fn end_of_item(tokens: &Tokens<'_>, at: usize) -> usize {
    let keywords = ["fn", "impl", "struct", "enum", "trait", "use", "let", "type", ",", ";", "{"];
    let first = tokens.find(at, &keywords);
    let last = match tokens.text(first) {
        "use" | "let" | "type" => tokens.find(first, &[";"]),
        // Their generics may have commas.
        "fn" | "impl" | "struct" | "enum" | "trait" => tokens.find(first, &["{", ";"]),
        _ => first,
    };
    tokens.after(last)
}
