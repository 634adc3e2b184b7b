//! Another user of the machine cannot connect, however open the folder's permissions are.
//!
//! Only root can run a process as another user; for other users the test prints a note and passes.
#![expect(clippy::print_stdout, clippy::unwrap_used, reason = "a test")]

use nix::unistd::geteuid;
use outrigger_engine_remote::{Server, ShareError, Shared, SocketPath};
use outrigger_kernel::World;
use outrigger_keyspace::memory::Memory;
use outrigger_sim::SimWorld;
use std::{
    fs::{self, Permissions},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
};

const DIR: &str = "OUTRIGGER_OTHER_USERS_DIR";
const NOBODY: u32 = 65_534;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

#[test]
#[ignore = "the child of the other test"]
fn other_user() {
    let Ok(dir) = std::env::var(DIR) else { return };
    runtime().block_on(async {
        let world: Arc<dyn World> = SimWorld::new(1);
        let refused = Shared::follow(Path::new(&dir), world).await;
        println!(
            "told {}",
            refused.is_err_and(|e| matches!(e, ShareError::ForeignUser { uid: 0 }))
        );
        // A client that does not check the peer's user.
        let stream = SocketPath::new(&Path::new(&dir).join("socket")).connect().await.unwrap();
        stream.readable().await.unwrap();
        println!("hung up on {}", matches!(stream.try_read(&mut [0; 100]), Ok(0)));
    });
}

#[test]
fn another_user_is_disconnected() {
    if !geteuid().is_root() {
        return println!("cannot run here: only root can be another user");
    }
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("child");
    fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
    let runtime = runtime();
    let _inside = runtime.enter();
    let world: Arc<dyn World> = SimWorld::new(2);
    let listener = SocketPath::new(&folder.path().join("socket")).listen().unwrap();
    let server = Server::new(Memory::new(world.clone()), world.clone());
    drop(world.spawn("server", Box::pin(async move { server.accept(&listener).await })));

    // The widest permissions.
    for (path, mode) in [("", 0o777), ("socket", 0o777), ("child", 0o755)] {
        fs::set_permissions(folder.path().join(path), Permissions::from_mode(mode)).unwrap();
    }

    let output = Command::new(program)
        .args(["other_user", "--exact", "--ignored", "--nocapture", "--test-threads=1"])
        .env(DIR, folder.path())
        .current_dir("/")
        .uid(NOBODY)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.contains("told true") && output.contains("hung up on true"), "{output}");
}
