//! Makes a container image of one program, in the format of `docker save`, and gives it to all nodes.

use super::{home, node::Node};
use crate::{components, shell};
use anyhow::{Context, Result};
use serde_json::json;
use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    process::Command,
};

/// What tests can run in a container, through busybox.
const APPLETS: [&str; 8] = ["cat", "env", "kill", "ls", "nslookup", "sh", "sleep", "wget"];
/// Images of this name also get the companion, if it is beside the program.
const PRODUCT: &str = "outrigger";
/// As in `deploy/Dockerfile`.
const USER: &str = "65532:65532";
const ENVIRONMENT: [&str; 3] =
    ["PATH=/bin", "HOME=/tmp", "OUTRIGGER_DATA_DIR=/var/lib/outrigger/data"];

/// Loads the image `localhost/NAME`, for a `name` with a tag. The image has `program` under the name without the tag, and starts
/// it unless `entrypoint` has another command.
pub(super) fn load(name: &str, program: &Path, entrypoint: &[&str]) -> Result<()> {
    let (command, _tag) = name.split_once(':').context("the image's name needs a tag")?;
    let folder = home::path(&format!("image-{}", std::process::id()));
    home::create_empty(&folder)?;
    let run = |program: &str, arguments: &[&str]| {
        shell::output(shell::command(program, arguments).current_dir(&folder))
    };

    write_files(&folder.join("root"), program, command)?;
    run("tar", &["--create", "--file=layer.tar", "--mode=a+rX", "--directory=root", "."])?;
    let checksum = run("openssl", &["sha256", "-r", "layer.tar"])?;
    let digest = checksum.split(' ').next().unwrap_or_default();
    let entrypoint = if entrypoint.is_empty() { vec![command] } else { entrypoint.to_vec() };
    let config = json!({
        "os": "linux",
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "config": { "Entrypoint": entrypoint, "Env": ENVIRONMENT, "User": USER },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{digest}")] },
    });

    let tags = [format!("localhost/{name}")];
    let manifest = json!([{ "RepoTags": tags, "Config": "config.json", "Layers": ["layer.tar"] }]);
    fs::write(folder.join("config.json"), config.to_string())?;
    fs::write(folder.join("manifest.json"), manifest.to_string())?;
    run("tar", &["--create", "--file=image.tar", "manifest.json", "config.json", "layer.tar"])?;

    for node in Node::ALL {
        let mut ctr = Command::new(home::program("ctr"));
        ctr.arg("--address").arg(node.containerd()?).arg("--namespace=k8s.io");
        shell::output(ctr.args(["images", "import"]).arg(folder.join("image.tar")))?;
    }
    Ok(fs::remove_dir_all(&folder)?)
}

fn write_files(root: &Path, program: &Path, command: &str) -> Result<()> {
    let bin = root.join("bin");
    copy(program, &bin.join(command))?;
    let companion = program.with_file_name(components::PROGRAM);
    if command == PRODUCT && companion.is_file() {
        copy(&companion, &bin.join(components::PROGRAM))?;
    }
    copy(&home::program("busybox"), &bin.join("busybox"))?;
    for applet in APPLETS {
        symlink("busybox", bin.join(applet))?;
    }

    // For a static program, ldd fails and lists nothing.
    let libraries = String::from_utf8(Command::new("ldd").arg(program).output()?.stdout)?;
    for word in libraries.split_whitespace() {
        if let Some(relative) = word.strip_prefix('/') {
            let library = Path::new(word);
            copy(library, &root.join(relative))?;
            // The image has no `ld.so.cache`, so its loader would not look in a folder such as that of a newer GCC.
            let name = library.file_name().context("a library without a name")?;
            copy(library, &root.join("lib").join(name))?;
        }
    }
    for writable in ["tmp", "var/lib/outrigger"] {
        fs::create_dir_all(root.join(writable))?;
        fs::set_permissions(root.join(writable), Permissions::from_mode(0o1777))?;
    }
    Ok(())
}

fn copy(source: &Path, target: &Path) -> Result<()> {
    fs::create_dir_all(target.parent().context("a file without a folder")?)?;
    fs::copy(source, target).with_context(|| format!("cannot copy {}", source.display()))?;
    Ok(())
}
