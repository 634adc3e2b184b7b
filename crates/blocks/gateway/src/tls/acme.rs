//! Certificates by ACME (RFC 8555), with the challenge HTTP-01.
//!
//! All processes of a gateway share one row for each host name. One of them takes a lease in it and orders; any of them answers
//! the challenge from it; all read the certificate from it.

use super::{
    Tls, TlsError,
    certificate::{Certificate, Issued, Source},
    read_file,
};
use crate::tables::{ACCOUNTS, ISSUANCES, Issuance, Store, StoredAccount};
use bytes::Bytes;
use http::{Request, header};
use http_body_util::Limited;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use outrigger_calls::{
    BadTls, Base, BoxError, ClientTls, IDLE_DEFAULT, OutboundClient, Timeouts, body,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_keyspace::{Level, Record, Space, StoreFault, Table, TransactError, Tx};
use outrigger_resources::gateway::Acme;
use outrigger_server::Host;
use outrigger_work::{Pauses, until_done};
use std::{
    path::Path,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

pub(crate) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// How long an order may take, and how long other processes leave it alone.
const ORDER_WITHIN: Duration = Duration::from_secs(50);
const LEASE: Duration = Duration::from_secs(60);
/// Let's Encrypt allows five failed challenges an hour for one name.
const RETRY_FIRST: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(15 * 60);
/// How often the row is read: while a new certificate is due, and at least.
const LOOK_MIN: Duration = Duration::from_secs(1);
const LOOK_MAX: Duration = Duration::from_secs(60);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

type RowKey = (String, String, String);

/// Where the certificate of one host name comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Issuer {
    hostname: String,
    settings: Acme,
    trusted_root: Option<Vec<u8>>,
}

#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error(transparent)]
    Acme(#[from] instant_acme::Error),
    #[error("the store cannot be reached: {0}")]
    Store(#[from] StoreFault),
    #[error(transparent)]
    Root(#[from] BadTls),
    #[error(transparent)]
    Certificate(#[from] TlsError),
    #[error("the account cannot be stored: {0}")]
    Account(#[from] serde_json::Error),
    #[error("the authority offers no HTTP-01 challenge")]
    NoChallenge,
    #[error("the challenge has failed: {0}")]
    Challenge(String),
    #[error("the order has taken too long")]
    Timeout,
}

impl Issuer {
    pub(super) fn new(hostname: &str, settings: &Acme, tls_dir: &Path) -> Result<Self, TlsError> {
        let trusted_root =
            settings.trusted_root.as_ref().map(|name| read_file(tls_dir.join(name).join("ca.crt")));
        Ok(Self {
            hostname: hostname.to_owned(),
            settings: settings.clone(),
            trusted_root: trusted_root.transpose()?,
        })
    }
}

impl Tls {
    /// Starts a task for each certificate by ACME that has none. It ends with its certificate.
    pub(crate) fn keep_renewed(&self, host: &Arc<Host>, stop: &CancellationToken) {
        for certificate in
            self.certificates.iter().filter(|it| matches!(it.source, Source::Acme(_)))
        {
            if !certificate.is_renewed.swap(true, Ordering::Relaxed) {
                let renewing = stop.clone().run_until_cancelled_owned(Box::pin(renew(
                    Arc::clone(host),
                    Arc::downgrade(certificate),
                )));
                drop(
                    host.world
                        .spawn("acme", Box::pin(async { renewing.await.unwrap_or_default() })),
                );
            }
        }
    }

    /// The response to a challenge for `hostname`, if it is one of this gateway's orders.
    pub(crate) async fn answer_challenge(
        &self,
        host: &Host,
        hostname: &str,
        token: &str,
    ) -> Option<String> {
        for renewal in self
            .certificates
            .iter()
            .filter_map(|it| Renewal::of(host, it))
            .filter(|it| it.issuer.hostname == hostname)
        {
            let response = renewal.read(&ISSUANCES, hostname).await.ok()?.key_authorization;
            if response.split_once('.').is_some_and(|(own, _)| own == token) {
                return Some(response);
            }
        }
        None
    }
}

async fn renew(host: Arc<Host>, certificate: Weak<Certificate>) {
    while let Some(certificate) = certificate.upgrade() {
        let looked = match Renewal::of(&host, &certificate) {
            Some(renewal) => renewal.look(&certificate).await.map_err(|it| it.to_string()),
            None => Err("the gateway has no store".to_owned()),
        };
        let pause = looked.unwrap_or_else(|cause| {
            certificate.failure.store(Some(Arc::new(cause)));
            LOOK_MIN
        });
        host.world.sleep(pause.clamp(LOOK_MIN, LOOK_MAX)).await;
    }
}

struct Renewal<'a> {
    host: &'a Host,
    space: &'a Space,
    issuer: &'a Issuer,
}

impl<'a> Renewal<'a> {
    fn of(host: &'a Host, certificate: &'a Certificate) -> Option<Self> {
        let Source::Acme(issuer) = &certificate.source else { return None };
        Some(Self { host, space: Store::of(host)?, issuer })
    }

    /// Presents the stored certificate, and orders the next if that is due. Returns the time until it is.
    async fn look(&self, certificate: &Certificate) -> Result<Duration, OrderError> {
        let hostname = &self.issuer.hostname;
        let seen = self.read(&ISSUANCES, hostname).await?;
        let pending = seen.pem.is_empty().then(|| "the first order has not ended yet".to_owned());
        certificate.failure.store(seen.last_failure.clone().or(pending).map(Arc::new));
        let now = self.space.now();
        let stored = Issued::from_pem(seen.pem.as_bytes(), seen.pem.as_bytes()).ok();
        let due_in = stored.as_ref().map_or(Duration::ZERO, |it| it.until_renewal(now));
        if let Some(stored) = stored {
            certificate.present(stored);
        }
        // A longer wait was set before the store's clock was repaired.
        let must_wait =
            seen.next_order_ms > now.0 && Wall(seen.next_order_ms).since(now) <= RETRY_MAX + LEASE;
        if !due_in.is_zero() || must_wait {
            return Ok(due_in);
        }
        self.space.while_held().await;
        let lease = |row: Issuance| {
            (row == seen).then(|| Issuance { next_order_ms: self.space.now().plus(LEASE).0, ..row })
        };
        if self.change(&ISSUANCES, hostname, lease).await? {
            self.order_and_store().await;
        }
        Ok(Duration::ZERO)
    }

    async fn order_and_store(&self) {
        let world = &*self.host.world;
        let hostname = &self.issuer.hostname;
        let ordered = within(world, Deadline::after(world, ORDER_WITHIN), Box::pin(self.order()))
            .await
            .unwrap_or(Err(OrderError::Timeout));
        if let Err(error) = &ordered {
            tracing::warn!(hostname, %error, "no certificate could be obtained");
        }
        let outcome = |row: Issuance| {
            let after = |pause| self.space.now().plus(pause).0;
            let failures = row.failures + 1;
            Some(match &ordered {
                // A certificate that is due at once, as by a wrong clock, must not use up the authority's quota at once.
                Ok((pem, due_in)) => Issuance {
                    pem: pem.clone(),
                    next_order_ms: if due_in.is_zero() { after(RETRY_MAX) } else { 0 },
                    ..Issuance::default()
                },
                Err(error) => Issuance {
                    failures,
                    last_failure: Some(error.to_string()),
                    next_order_ms: after(Pauses::new(RETRY_FIRST, RETRY_MAX).after(failures)),
                    ..row
                },
            })
        };
        until_done(world, "storing a certificate", || self.change(&ISSUANCES, hostname, &outcome))
            .await;
    }

    /// Returns the chain and the key in PEM, and the time until their renewal.
    async fn order(&self) -> Result<(String, Duration), OrderError> {
        let mut order = self.new_order().await?;
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Pending {
                let mut challenge = authorization
                    .challenge(ChallengeType::Http01)
                    .ok_or(OrderError::NoChallenge)?;
                let response = challenge.key_authorization();
                let publish =
                    |row| Some(Issuance { key_authorization: response.as_str().to_owned(), ..row });
                self.change(&ISSUANCES, &self.issuer.hostname, publish).await?;
                challenge.set_ready().await?;
            }
        }
        let polling = RetryPolicy::new().timeout(ORDER_WITHIN);
        if order.poll_ready(&polling).await? != OrderStatus::Ready {
            return Err(OrderError::Challenge(
                cause_of_failure(&mut order).await.unwrap_or_default(),
            ));
        }
        let key = order.finalize().await?;
        let pem = format!("{}\n{key}", order.poll_certificate(&polling).await?);
        let due_in =
            Issued::from_pem(pem.as_bytes(), pem.as_bytes())?.until_renewal(self.space.now());
        Ok((pem, due_in))
    }

    /// With the stored account, or with a new one if the authority knows none.
    async fn new_order(&self) -> Result<Order, OrderError> {
        let Issuer { hostname, settings, trusted_root } = self.issuer;
        let tls = ClientTls::from_pem(trusted_root.as_deref(), None, None)?;
        let client = Client { outbound: Arc::clone(self.host.invoker.outbound()), tls };
        let builder = || Account::builder_with_http(Box::new(client.clone()));
        let names = [Identifier::Dns(hostname.clone())];
        let email = settings.email.as_deref().unwrap_or_default();
        if let Ok(credentials) =
            serde_json::from_str(&self.read(&ACCOUNTS, email).await?.credentials)
        {
            match builder()
                .from_credentials(credentials)
                .await?
                .new_order(&NewOrder::new(&names))
                .await
            {
                Err(instant_acme::Error::Api(problem))
                    if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) => {}
                ordered => return Ok(ordered?),
            }
        }
        let contact = settings.email.as_ref().map(|it| format!("mailto:{it}"));
        let contact = contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) =
            builder().create(&new, settings.directory.clone(), None).await?;
        let stored = StoredAccount { credentials: serde_json::to_string(&credentials)? };
        self.change(&ACCOUNTS, email, |_| Some(stored.clone())).await?;
        Ok(account.new_order(&NewOrder::new(&names)).await?)
    }

    fn key(&self, name: &str) -> RowKey {
        (self.host.storage_name(), self.issuer.settings.directory.clone(), name.to_owned())
    }

    async fn read<V: Record + Default>(
        &self,
        table: &Table<RowKey, V>,
        name: &str,
    ) -> Result<V, StoreFault> {
        let stored = self
            .space
            .snapshot(Level::Linearizable)
            .await?
            .get(&table.key(&self.key(name)))
            .await?;
        Ok(stored.map(|it| table.decode(it.bytes)).transpose()?.unwrap_or_default())
    }

    /// Replaces a row, unless `change` returns `None`. Returns whether it did.
    async fn change<V: Record + Default>(
        &self,
        table: &Table<RowKey, V>,
        name: &str,
        change: impl Fn(V) -> Option<V>,
    ) -> Result<bool, StoreFault> {
        let key = &self.key(name);
        let change = &change;
        let body = |tx: Tx| async move {
            let new = change(tx.get(table, key).await?.map(|(row, _)| row).unwrap_or_default());
            if let Some(new) = &new {
                tx.put(table, key, new, None);
            }
            Ok::<_, TransactError<StoreFault>>(new.is_some())
        };
        let deadline = Deadline::after(&*self.host.world, STORE_TIMEOUT);
        Ok(self.space.transact(deadline, body).await.map_err(TransactError::into_error)?.0)
    }
}

async fn cause_of_failure(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    authorization
        .refresh()
        .await
        .ok()?
        .challenges
        .iter()
        .find_map(|it| it.error.as_ref())
        .map(ToString::to_string)
}

/// The runtime's own HTTP client, for the library.
#[derive(Clone)]
struct Client {
    outbound: Arc<OutboundClient>,
    tls: Arc<ClientTls>,
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let Self { outbound, tls } = self.clone();
        let sending = async move {
            let base = Base::parse(&format!(
                "https://{}",
                request.uri().authority().ok_or("a URL has no host")?
            ))?;
            let mut request = request.map(body::streamed);
            if request.method() == http::Method::POST {
                // Some authorities insist on it over HTTP/2 too.
                let length = http_body::Body::size_hint(request.body()).lower();
                request.headers_mut().insert(header::CONTENT_LENGTH, length.into());
            }
            let response =
                outbound.send(&base, Some(&tls), request, Timeouts::idle(IDLE_DEFAULT)).await?;
            Ok::<_, BoxError>(response.map(|it| Limited::new(it, RESPONSE_BYTES_MAX)).into())
        };
        Box::pin(async { sending.await.map_err(instant_acme::Error::Other) })
    }
}
