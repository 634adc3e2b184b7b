//! Cryptography components and their key sources: a folder, or a key set inline, in a file or at a URL.

use super::CryptoComponent;
use crate::{Fetch, KeyFolder, KeySet, KeySetError, Keys};
use bytes::Bytes;
use http::{Request, StatusCode};
use outrigger_calls::{Invoker, Redirects, ServiceUrl, body};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::{Component, ComponentBlock, Direction, Issue, Settings, spellings};
use outrigger_server::factory::{Assembly, Factory, Spec, file_of};
use std::{fs, sync::Arc, time::Duration};

const KEY_SET: &str = "crypto.dapr.jwks";

pub(crate) struct CryptoFactory;

impl Factory for CryptoFactory {
    fn types(&self) -> &'static [&'static str] {
        &[KEY_SET, "crypto.dapr.localstorage"]
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let Spec { component, name, ref settings, .. } = *spec;
        let keys: Arc<dyn Keys> = if component.type_name.eq_ignore_ascii_case(KEY_SET) {
            Arc::new(key_set(assembly, component, settings)?)
        } else {
            let folder = file_of(assembly.runtime.folder(), component, settings.required("path")?);
            let opened = KeyFolder::open(&folder);
            Arc::new(
                opened.map_err(|why| settings.malformed("path", &format!("a folder ({why})")))?,
            )
        };

        let outbound = assembly.policy(name, ComponentBlock::Crypto, Direction::Outbound)?;
        let keys = CryptoComponent { name: name.into(), keys, outbound };
        assembly.built.insert(name.to_owned(), Arc::new(keys));
        Ok(Vec::new())
    }
}

fn key_set(
    assembly: &Assembly<'_>,
    component: &Component,
    settings: &Settings<'_>,
) -> Result<KeySet, Failure> {
    let text = settings.required("jwks")?.trim();
    let world = assembly.world();
    let timeout = time(settings, "requestTimeout", Duration::from_secs(30))?;
    let fresh_for = time(settings, "minRefreshInterval", Duration::from_mins(10))?;
    if text.starts_with("http://") || text.starts_with("https://") {
        let url = ServiceUrl::parse(text);
        let url = url.map_err(|error| settings.malformed("jwks", &error.to_string()))?;
        let fetch = document_at(assembly, Arc::new(url), timeout)?;
        return Ok(KeySet::new(fetch, fresh_for, world));
    }

    let document = spellings::base64(text).unwrap_or_else(|| text.as_bytes().to_vec());
    if document.trim_ascii_start().starts_with(b"{") {
        let checked = KeySet::check(&document);
        checked.map_err(|why| unusable(component, &why))?;
        let document = Bytes::from(document);
        let fetch: Fetch = Arc::new(move || Box::pin(std::future::ready(Ok(document.clone()))));
        return Ok(KeySet::new(fetch, Duration::MAX, world));
    }

    let path = file_of(assembly.runtime.folder(), component, text);
    let read = move || fs::read(&path).map_err(|error| KeySetError::File(path.clone(), error));
    let checked = read().and_then(|document| KeySet::check(&document));
    checked.map_err(|why| unusable(component, &why))?;
    // Read on every key lookup, since the file may be replaced.
    let fetch: Fetch = Arc::new(move || Box::pin(std::future::ready(read().map(Bytes::from))));
    Ok(KeySet::new(fetch, Duration::ZERO, world))
}

fn document_at(
    assembly: &Assembly<'_>,
    url: Arc<ServiceUrl>,
    timeout: Duration,
) -> Result<Fetch, Failure> {
    let world = assembly.world();
    let client = Arc::clone(assembly.service::<Arc<Invoker>>()?.outbound());
    Ok(Arc::new(move || {
        let url = Arc::clone(&url);
        let world = Arc::clone(&world);
        let client = Arc::clone(&client);
        Box::pin(async move {
            let mut request = Request::new(body::empty());
            request.extensions_mut().insert(Redirects::AnyHost);
            let response = url.ask(&client, &*world, request, timeout).await;
            let response = response.map_err(KeySetError::Unreachable)?;
            match response.status() {
                StatusCode::OK => Ok(response.into_body()),
                status => Err(KeySetError::Status(url.to_string(), status)),
            }
        })
    }))
}

fn time(settings: &Settings<'_>, name: &'static str, default: Duration) -> Result<Duration, Issue> {
    let read = settings.text(name).map(spellings::duration).transpose();
    let read = read.map_err(|_| settings.malformed(name, "a time such as 30s"))?;
    Ok(read.filter(|time| !time.is_zero()).unwrap_or(default))
}

/// The failure for an invalid key set. The set may hold secrets, so it is not shown.
fn unusable(component: &Component, why: &KeySetError) -> Failure {
    let what = format!("jwks of the component {} cannot be used", component.head.name);
    let origin = component.entry("jwks").map_or(&component.origin, |entry| &entry.origin);
    let help = "write a JSON Web Key Set, a URL, or the path of a file";
    Failure::new("OUTR-0015", Exit::Usage, what).at(origin).why(why).help(help)
}
