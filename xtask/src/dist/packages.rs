//! The tarball and the Debian package. Both have the same files: under a folder of their own, and under `/usr`.

use super::{manual, recreate};
use crate::{
    components::{LICENCES, PROGRAM},
    docs::ask,
    shell,
};
use anyhow::{Context, Result};
use std::{env::consts::ARCH, fs, os::unix::fs::PermissionsExt, path::Path};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Shells, and where each looks for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/outrigger"),
    ("zsh", "share/zsh/site-functions/_outrigger"),
    ("fish", "share/fish/vendor_completions.d/outrigger.fish"),
];

/// Files of the repository, and their places.
const COPIED: [(&str, &str); 4] = [
    ("deploy/systemd/outrigger@.service", "lib/systemd/system/outrigger@.service"),
    ("deploy/systemd/sysusers.conf", "lib/sysusers.d/outrigger.conf"),
    ("README.md", "share/doc/outrigger/README.md"),
    ("LICENSE", "share/doc/outrigger/copyright"),
];

/// `companion` is the folder with that program and its licences.
pub(super) fn write(binary: &Path, companion: Option<&Path>) -> Result<()> {
    let out = shell::target()?.join("packages");
    let root = shell::target()?.join("package-root");
    recreate(&out)?;
    recreate(&root)?;
    lay_out(binary, &root.join("usr"))?;
    if let Some(folder) = companion {
        put(&root.join("usr/bin").join(PROGRAM), &fs::read(folder.join(PROGRAM))?, 0o755)?;
        let licences = fs::read(folder.join(LICENCES))?;
        put(&root.join("usr/share/doc/outrigger").join(LICENCES), &licences, 0o644)?;
    } else {
        shell::say("    no companion: `cargo xtask components FOLDER` puts it beside the binary");
    }

    let name = format!("outrigger-{VERSION}-{ARCH}-linux");
    let mut tar =
        shell::command("tar", &["--create", "--gzip", "--owner=0", "--group=0", "--sort=name"]);
    tar.arg(format!("--transform=s/^usr/{name}/"))
        .arg("--file")
        .arg(out.join(format!("{name}.tar.gz")));
    shell::run(tar.arg("--directory").arg(&root).arg("usr"))?;
    if shell::exists("dpkg-deb") {
        // Debian's zsh looks for those of packages in another folder.
        let zsh = root.join("usr/share/zsh");
        fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"))?;
        put(&root.join("DEBIAN/control"), control()?.as_bytes(), 0o644)?;
        put(&root.join("DEBIAN/postinst"), &fs::read("deploy/systemd/postinst")?, 0o755)?;
        shell::run(
            shell::command("dpkg-deb", &["--root-owner-group", "--build"]).arg(&root).arg(&out),
        )?;
    } else {
        shell::say("    no Debian package: this machine has no dpkg-deb");
    }

    crate::clients::pack(binary, companion, &out)?;
    for file in fs::read_dir(&out)? {
        shell::say(&format!("    wrote {}", file?.path().display()));
    }
    Ok(())
}

fn lay_out(binary: &Path, prefix: &Path) -> Result<()> {
    put(&prefix.join("bin/outrigger"), &fs::read(binary)?, 0o755)?;
    for (shell, place) in COMPLETIONS {
        put(&prefix.join(place), ask(binary, &["completion", shell])?.as_bytes(), 0o644)?;
    }

    let page = prefix.join("share/man/man1/outrigger.1");
    put(&page, manual::page(binary)?.as_bytes(), 0o644)?;
    shell::run(shell::command("gzip", &["--best", "--no-name"]).arg(page))?;
    for (source, place) in COPIED {
        put(&prefix.join(place), &fs::read(source)?, 0o644)?;
    }
    shell::run(
        shell::command("cp", &["--recursive", "docs"]).arg(prefix.join("share/doc/outrigger")),
    )
}

fn put(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    fs::create_dir_all(path.parent().context("a file in no folder")?)?;
    fs::write(path, content)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}

/// The control file. The binary needs the C library that it was built with, or a newer one.
fn control() -> Result<String> {
    let architecture = shell::output(&mut shell::command("dpkg", &["--print-architecture"]))?;
    let libc = shell::output(&mut shell::command("getconf", &["GNU_LIBC_VERSION"]))?;
    let libc = libc.split_whitespace().last().context("getconf names no version")?;
    Ok(format!(
        "Package: outrigger\nVersion: {VERSION}\nArchitecture: {}\nMaintainer: The Outrigger project\nSection: net\n\
         Priority: optional\nDepends: libc6 (>= {libc}), libgcc-s1, procps, ca-certificates, tzdata\n\
         Description: calls, state, events and workflows for services\n \
         Outrigger runs next to services in any language, and keeps their data in an embedded store.\n",
        architecture.trim()
    ))
}
