//! The packages of the workspace and their dependencies on each other, as Cargo reports them.

use crate::shell;
use anyhow::{Context, Result};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// A member of the workspace.
pub(crate) struct Package {
    pub(crate) name: String,
    /// From the root of the tree.
    pub(crate) folder: PathBuf,
    /// The members that it uses.
    pub(crate) dependencies: Vec<Dependency>,
}

pub(crate) struct Dependency {
    pub(crate) name: String,
    /// Whether only the tests of the package use it.
    pub(crate) development: bool,
}

pub(crate) struct Workspace {
    pub(crate) packages: Vec<Package>,
}

impl Workspace {
    pub(crate) fn load() -> Result<Self> {
        let arguments = ["metadata", "--no-deps", "--locked", "--format-version", "1"];
        let text = shell::output(shell::cargo(&arguments).current_dir(shell::root()?))?;
        let metadata: Value = serde_json::from_str(&text)?;
        let root = Path::new(metadata["workspace_root"].as_str().context("no workspace root")?);
        let listed = metadata["packages"].as_array().context("cargo metadata lists no packages")?;
        let packages: Option<Vec<Package>> =
            listed.iter().map(|entry| package(entry, root)).collect();
        Ok(Self { packages: packages.context("cargo metadata has a package without a name")? })
    }

    /// The innermost package whose folder has `path`.
    pub(crate) fn owner(&self, path: &Path) -> Option<&Package> {
        let around = self.packages.iter().filter(|package| path.starts_with(&package.folder));
        around.max_by_key(|package| package.folder.components().count())
    }

    /// The package `name` and the packages whose code has its code in it, directly or not.
    pub(crate) fn built_on<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::from([name]);
        let mut waiting = vec![name];
        while let Some(used) = waiting.pop() {
            for package in &self.packages {
                let uses_it =
                    |dependency: &Dependency| dependency.name == used && !dependency.development;
                if package.dependencies.iter().any(uses_it) && found.insert(&package.name) {
                    waiting.push(&package.name);
                }
            }
        }
        found
    }

    /// The packages whose tests have code of the package `name` in them.
    pub(crate) fn tested_with<'a>(&'a self, name: &'a str) -> BTreeSet<&'a str> {
        let built_on = self.built_on(name);
        let uses_one = |package: &&Package| {
            package
                .dependencies
                .iter()
                .any(|dependency| built_on.contains(dependency.name.as_str()))
        };
        let users = self.packages.iter().filter(uses_one);
        users.map(|package| package.name.as_str()).chain([name]).collect()
    }
}

fn package(listed: &Value, root: &Path) -> Option<Package> {
    let folder = Path::new(listed["manifest_path"].as_str()?).parent()?.strip_prefix(root).ok()?;
    let mut dependencies = Vec::new();
    for dependency in listed["dependencies"].as_array()? {
        // Only members of the workspace are named by their path.
        if dependency["path"].is_string() {
            dependencies.push(Dependency {
                name: dependency["name"].as_str()?.to_owned(),
                development: dependency["kind"] == "dev",
            });
        }
    }
    let name = listed["name"].as_str()?.to_owned();
    Some(Package { name, folder: folder.to_owned(), dependencies })
}
