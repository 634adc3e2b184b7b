//! The token and the certificates for the agent. Their files are read again after a while, since tools such as Vault replace them.

use crate::settings::client::{ClientSettings, TlsSettings, Token, secret};
use http::HeaderValue;
use outrigger_calls::{BadTls, ClientTls};
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// How long what was read from the files is used.
const READ_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The most that is read of one file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The files of the token or the certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file cannot be read.
    #[error("{}: {error}", path.display())]
    Unreadable {
        /// The file or folder.
        path: PathBuf,
        /// Why not.
        error: io::Error,
    },
    /// The token's file has something else.
    #[error("{} must have the token as its only line", .0.display())]
    NotAToken(PathBuf),
    /// The certificates are invalid.
    #[error("client.tlsConfig: {0}")]
    Tls(#[from] BadTls),
}

/// What a request is sent with.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub(crate) token: Option<HeaderValue>,
    pub(crate) tls: Option<Arc<ClientTls>>,
}

/// The credentials as they were last read.
#[derive(Default)]
pub(crate) struct CredentialsCache(Mutex<Option<Cached>>);

struct Cached {
    credentials: Credentials,
    pem: Pem,
    read_at: Mono,
}

/// The content of the files for TLS.
#[derive(Default, PartialEq, Eq)]
struct Pem {
    roots: Option<Vec<u8>>,
    certificate: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
}

impl CredentialsCache {
    pub(crate) fn get(
        &self,
        settings: &ClientSettings,
        now: Mono,
    ) -> Result<Credentials, CredentialsError> {
        let mut cached = self.0.lock();
        if let Some(cached) = &*cached
            && now.since(cached.read_at) < READ_AGAIN_AFTER
        {
            return Ok(cached.credentials.clone());
        }

        let token = match &settings.token {
            None => None,
            Some(Token::Value(token)) => Some(token.clone()),
            Some(Token::File(path)) => Some(read_token(path)?),
        };
        let has_tls = settings.base.https();
        let pem = if has_tls { Pem::read(&settings.tls)? } else { Pem::default() };
        let tls = match &*cached {
            // Connections are pooled by the identity of their configuration, so an unchanged one is kept.
            Some(cached) if cached.pem == pem => cached.credentials.tls.clone(),
            _ if has_tls => Some(pem.configuration(&settings.tls)?),
            _ => None,
        };

        let credentials = Credentials { token, tls };
        *cached = Some(Cached { credentials: credentials.clone(), pem, read_at: now });
        Ok(credentials)
    }
}

impl Pem {
    fn read(settings: &TlsSettings) -> Result<Self, CredentialsError> {
        let roots = match (&settings.ca_file, &settings.ca_folder) {
            (Some(file), _) => Some(read_file(file)?),
            (None, Some(folder)) => Some(read_folder(folder)?),
            (None, None) => None,
        };
        let certificate = settings.certificate_file.as_deref().map(read_file).transpose()?;
        let key = settings.key_file.as_deref().map(read_file).transpose()?;
        Ok(Self { roots, certificate, key })
    }

    fn configuration(&self, settings: &TlsSettings) -> Result<Arc<ClientTls>, BadTls> {
        if settings.is_unchecked {
            return ClientTls::unchecked(settings.server_name.as_deref());
        }
        let Self { roots, certificate, key } = self;
        let tls = ClientTls::from_pem(roots.as_deref(), certificate.as_deref(), key.as_deref())?;
        match &settings.server_name {
            Some(name) => tls.with_server_name(name),
            None => Ok(tls),
        }
    }
}

/// An empty file is an error: without a token, the agent would respond as if there were no apps.
fn read_token(path: &Path) -> Result<HeaderValue, CredentialsError> {
    let token = secret(&String::from_utf8_lossy(&read_file(path)?));
    let token = token.filter(|token| !token.is_empty());
    token.ok_or_else(|| CredentialsError::NotAToken(path.to_owned()))
}

fn read_file(path: &Path) -> Result<Vec<u8>, CredentialsError> {
    let mut content = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content))
        .map_err(|error| CredentialsError::Unreadable { path: path.to_owned(), error })?;
    Ok(content)
}

/// The files of `folder`, joined in the order of their names.
fn read_folder(folder: &Path) -> Result<Vec<u8>, CredentialsError> {
    let entries = fs::read_dir(folder)
        .map_err(|error| CredentialsError::Unreadable { path: folder.to_owned(), error })?;
    let mut files: Vec<_> =
        entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();

    let mut content = Vec::new();
    for file in files {
        content.extend(read_file(&file)?);
        content.push(b'\n');
    }
    Ok(content)
}
