//! What a sidecar keeps for a restart of its container, and for commands that run in it. The app's container has no access.

use super::messages::Certificate;
use outrigger_command::{ADMIN_TOKEN_VARIABLES, Environment};
use outrigger_identity::SealKey;
use outrigger_settings::pod::{FOLDER, ROOT_VARIABLE};
use prost::Message;
use std::{
    fs,
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::Path,
};
use tempfile::NamedTempFile;

const CREDENTIALS: &str = "credentials";
const ADMIN_TOKEN: &str = "admin-token";

/// One file, so that a crash cannot leave a key beside the certificate of another.
#[derive(Clone, Message)]
pub(super) struct Credentials {
    #[prost(bytes, tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(message, required, tag = "2")]
    pub(super) certificate: Certificate,
}

impl Credentials {
    pub(super) fn read(folder: &Path) -> Option<Self> {
        let read = Self::decode(&*fs::read(folder.join(CREDENTIALS)).ok()?).ok()?;
        (!read.certificate.node_roots.is_empty()).then_some(read)
    }

    pub(super) fn save(&self, folder: &Path) {
        if let Err(error) = write(folder, CREDENTIALS, &self.encode_to_vec()) {
            tracing::warn!(%error, "the pod's certificate was not saved for the next start");
        }
    }
}

/// The admin token of this pod alone, which is made at its first start.
pub(super) fn admin_token(folder: &Path) -> io::Result<String> {
    if let Some(token) = read_admin_token(folder) {
        return Ok(token);
    }
    let random = SealKey::new().map_err(io::Error::other)?;
    let token: String = random.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    write(folder, ADMIN_TOKEN, token.as_bytes())?;
    Ok(token)
}

fn read_admin_token(folder: &Path) -> Option<String> {
    fs::read_to_string(folder.join(ADMIN_TOKEN)).ok().filter(|token| !token.is_empty())
}

/// In the container of an injected sidecar, adds the pod's admin token to an `environment` that has none. Whoever may run a
/// command there could read the sidecar's key anyway.
#[must_use]
pub fn with_admin_token(environment: Environment) -> Environment {
    let has_token = ADMIN_TOKEN_VARIABLES.iter().any(|name| environment.get(name).is_some());
    if has_token || environment.get(ROOT_VARIABLE).is_none() {
        return environment;
    }
    let folder = environment.get("OUTRIGGER_DATA_DIR").map(|data| Path::new(data).join(FOLDER));
    let token = folder.and_then(|folder| read_admin_token(&folder));
    let variable = token.map(|token| (ADMIN_TOKEN_VARIABLES[0].to_owned(), token));
    variable.into_iter().chain(environment.pairs()).collect()
}

fn write(folder: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let mut file = NamedTempFile::new_in(folder)?;
    file.write_all(content)?;
    file.persist(folder.join(name))?;
    Ok(())
}
