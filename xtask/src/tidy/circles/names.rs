//! Finds the modules that define what a path names, through imports and re-exports.

use super::outline::{Module, ModuleId, ROOT};
use std::collections::BTreeMap;

/// What a path, or the beginning of one, stands for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Meaning<'a> {
    Module(ModuleId),
    Item(ModuleId, &'a str),
}

/// The aliases and globs that are being followed. `use log::log;` would otherwise be followed forever.
type Following<'a> = Vec<(ModuleId, &'a str)>;

/// The names of one crate.
pub(super) struct Names<'a> {
    modules: &'a [Module<'a>],
    /// The module that has the `impl` with a method, by the type and the name of the method.
    methods: BTreeMap<(Meaning<'a>, &'a str), ModuleId>,
}

impl<'a> Names<'a> {
    pub(super) fn of(modules: &'a [Module<'a>]) -> Self {
        let mut names = Self { modules, methods: BTreeMap::new() };
        let mut methods = BTreeMap::new();
        for (id, module) in modules.iter().enumerate() {
            for (owner, method) in &module.methods {
                for owner in names.resolve(id, owner, &mut Vec::new()) {
                    methods.insert((owner, *method), id);
                }
            }
        }
        names.methods = methods;
        names
    }

    /// The modules with the item or method that `path` names in the module `from`. None if it is of another crate.
    pub(super) fn homes(&self, from: ModuleId, path: &[&'a str]) -> Vec<ModuleId> {
        let mut homes = Vec::new();
        for meaning in self.resolve(from, path, &mut Vec::new()) {
            // The name of a module is no dependency yet: the paths that begin with it are.
            let Meaning::Item(home, _) = meaning else { continue };
            homes.push(home);
            if let [_, .., last] = path {
                homes.extend(self.methods.get(&(meaning, *last)));
            }
        }
        homes
    }

    /// A name can have several meanings: a module and a function may share it, and each function may have its own imports.
    fn resolve(
        &self,
        from: ModuleId,
        path: &[&'a str],
        following: &mut Following<'a>,
    ) -> Vec<Meaning<'a>> {
        let Some((&first, rest)) = path.split_first() else { return Vec::new() };
        let mut meanings = self.look_up(from, first, following);
        for &segment in rest {
            let is_module = |meaning: &Meaning<'_>| matches!(meaning, Meaning::Module(_));
            if !meanings.iter().any(is_module) {
                // The rest is a variant or a member of the item.
                break;
            }

            let mut inner = Vec::new();
            for meaning in meanings {
                let Meaning::Module(module) = meaning else { continue };
                let found = self.look_up(module, segment, following);
                if found.is_empty() && !self.modules[module].aliases.contains_key(segment) {
                    // A macro has defined it.
                    inner.push(Meaning::Item(module, segment));
                }
                inner.extend(found);
            }
            meanings = inner;
        }
        meanings
    }

    fn look_up(
        &self,
        id: ModuleId,
        name: &'a str,
        following: &mut Following<'a>,
    ) -> Vec<Meaning<'a>> {
        let module = &self.modules[id];
        match name {
            "crate" => return vec![Meaning::Module(ROOT)],
            "self" => return vec![Meaning::Module(id)],
            "super" => return Vec::from_iter(module.parent.map(Meaning::Module)),
            _ => {}
        }

        let mut meanings = Vec::from_iter(module.children.get(name).copied().map(Meaning::Module));
        if module.items.contains(name) {
            meanings.push(Meaning::Item(id, name));
        }
        if id == ROOT {
            let home =
                self.modules.iter().position(|module| module.exported_macros.contains(&name));
            meanings.extend(home.map(|home| Meaning::Item(home, name)));
        }

        if following.contains(&(id, name)) {
            return meanings;
        }
        following.push((id, name));
        for path in module.aliases.get(name).into_iter().flatten() {
            meanings.extend(self.resolve(id, path, following));
        }

        if meanings.is_empty() {
            for glob in &module.globs {
                for source in self.resolve(id, glob, following) {
                    if let Meaning::Module(source) = source {
                        meanings.extend(self.look_up(source, name, following));
                    }
                }
            }
        }

        following.pop();
        meanings.sort();
        meanings.dedup();
        meanings
    }
}
