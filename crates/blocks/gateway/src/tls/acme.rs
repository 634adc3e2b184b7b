//! Certificates by ACME (RFC 8555), with the challenge HTTP-01.
//!
//! All processes of a gateway share one row for each host name. One of them takes a lease in it and orders; any of them answers
//! the challenge from it; all read the certificate from it.

mod backoff;
mod client;

use super::{
    certificate::{Certificate, Issued, Source},
    files::TlsError,
    issuer::Issuer,
};
use crate::tables::{ACCOUNTS, ISSUANCES, Issuance, Store, StoredAccount};
use arc_swap::ArcSwap;
use backoff::Attempt;
use client::{Client, LastResponse};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use outrigger_calls::{BadTls, ClientTls};
use outrigger_kernel::{Deadline, StorageName, within};
use outrigger_keyspace::{Level, Record, Space, StoreFault, Table, TransactError, Tx};
use outrigger_server::{Host, clock::rfc3339};
use outrigger_work::until_done;
use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// How long an order may take. Its lease is longer.
const ORDER_WITHIN: Duration = Duration::from_secs(50);
/// How often the row is read: while a new certificate is due, and at least.
const LOOK_MIN: Duration = Duration::from_secs(1);
const LOOK_MAX: Duration = Duration::from_secs(60);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

type RowKey = (StorageName, String, String);

/// Held while an account is created. Let's Encrypt gives an address ten in three hours, so each host name must not make its own.
#[derive(Default)]
struct Registration(Mutex<()>);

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
    #[error("the gateway has no store")]
    NoStore,
}

/// Starts the task that renews `certificate`, if it comes by ACME and has none. The task ends with its certificate.
pub(super) fn keep_renewed(
    host: &Arc<Host>,
    certificate: &Arc<Certificate>,
    stop: &CancellationToken,
) {
    let is_by_acme = matches!(certificate.source, Source::Acme(_));
    if !is_by_acme || certificate.is_renewed.swap(true, Ordering::Relaxed) {
        return;
    }
    let renewing = Box::pin(renew(Arc::clone(host), Arc::downgrade(certificate)));
    let renewing = stop.clone().run_until_cancelled_owned(renewing);
    drop(host.world.spawn("acme", Box::pin(async { renewing.await.unwrap_or_default() })));
}

/// The response to a challenge for `hostname`, if it is of an order for one of `certificates`.
pub(super) async fn answer_challenge(
    host: &Host,
    certificates: &[Arc<Certificate>],
    hostname: &str,
    token: &str,
) -> Option<String> {
    let renewals = certificates.iter().filter_map(|certificate| Renewal::of(host, certificate));
    for renewal in renewals.filter(|renewal| renewal.issuer.hostname == hostname) {
        let response = renewal.read(&ISSUANCES, hostname).await.ok()?.key_authorization;
        if response.split_once('.').is_some_and(|(issued, _)| issued == token) {
            return Some(response);
        }
    }
    None
}

async fn renew(host: Arc<Host>, certificate: Weak<Certificate>) {
    while let Some(certificate) = certificate.upgrade() {
        let looked = match Renewal::of(&host, &certificate) {
            Some(renewal) => renewal.look(&certificate).await,
            None => Err(OrderError::NoStore),
        };
        let pause = looked.unwrap_or_else(|cause| {
            certificate.failure.store(Some(Arc::new(cause.to_string())));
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
        let issuance = self.read(&ISSUANCES, hostname).await?;
        let now = self.space.now();
        let waits_until = issuance.waits_until(self.issuer.account(), now);
        let failure = match (&issuance.last_failure, waits_until) {
            (Some(cause), Some(time)) => {
                Some(format!("{cause}; the next order is at {}", rfc3339(time)))
            }
            (None, _) if issuance.pem.is_empty() => {
                Some("the first order has not ended yet".to_owned())
            }
            (cause, _) => cause.clone(),
        };
        certificate.failure.store(failure.map(Arc::new));

        let stored = Issued::from_pem(issuance.pem.as_bytes(), issuance.pem.as_bytes()).ok();
        let due_in =
            stored.as_ref().map_or(Duration::ZERO, |certificate| certificate.until_renewal(now));
        let expiry = stored.as_ref().map(|certificate| certificate.ends);
        if let Some(stored) = stored {
            certificate.present(stored);
        }
        if !due_in.is_zero() || waits_until.is_some() {
            return Ok(due_in);
        }
        self.space.while_held().await;

        let lease = |row: Issuance| (row == issuance).then(|| row.leased(self.space.now()));
        if self.change(&ISSUANCES, hostname, lease).await? {
            let attempt = Attempt { account: self.issuer.account(), expiry };
            self.order_and_store(attempt, issuance.paused_until_ms).await;
        }
        Ok(Duration::ZERO)
    }

    /// `old_pause_ms` is the pause in the row before this order.
    async fn order_and_store(&self, attempt: Attempt<'_>, old_pause_ms: u64) {
        let world = &*self.host.world;
        let hostname = &self.issuer.hostname;
        let last_response = Arc::default();
        let ordering = Box::pin(self.order(attempt, &last_response));
        let ordered = within(world, Deadline::after(world, ORDER_WITHIN), ordering)
            .await
            .unwrap_or(Err(OrderError::Timeout));
        if let Err(error) = &ordered {
            tracing::warn!(hostname, %error, "no certificate could be obtained");
        }

        let LastResponse { is_refusal, retry_after } = **last_response.load();
        let outcome = |mut row: Issuance| {
            let now = self.space.now();
            Some(match &ordered {
                Ok((pem, due_in)) => row.issued(pem.clone(), due_in.is_zero(), now),
                Err(error) => {
                    let is_counted = row.paused_until_ms != old_pause_ms;
                    if is_refusal && !is_counted {
                        row = row.counted(attempt, now);
                    }
                    row.failed(attempt, error.to_string(), retry_after, now)
                }
            })
        };
        until_done(world, "storing a certificate", || self.change(&ISSUANCES, hostname, &outcome))
            .await;
    }

    /// Returns the chain and the key in PEM, and the time until their renewal.
    async fn order(
        &self,
        attempt: Attempt<'_>,
        last_response: &Arc<ArcSwap<LastResponse>>,
    ) -> Result<(String, Duration), OrderError> {
        let client = Client {
            outbound: Arc::clone(self.host.invoker.outbound()),
            world: Arc::clone(&self.host.world),
            tls: ClientTls::from_pem(self.issuer.trusted_root.as_deref(), None, None)?,
            last_response: Arc::clone(last_response),
        };
        let mut order = self.new_order(&client).await?;
        let count = |row: Issuance| Some(row.counted(attempt, self.space.now()));
        self.change(&ISSUANCES, &self.issuer.hostname, count).await?;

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
    async fn new_order(&self, client: &Client) -> Result<Order, OrderError> {
        let names = [Identifier::Dns(self.issuer.hostname.clone())];
        let stored = self.read(&ACCOUNTS, self.issuer.account()).await?;
        if let Ok(credentials) = serde_json::from_str(&stored.credentials) {
            let builder = Account::builder_with_http(Box::new(client.clone()));
            let account = builder.from_credentials(credentials).await?;
            match account.new_order(&NewOrder::new(&names)).await {
                Err(instant_acme::Error::Api(problem))
                    if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) => {}
                ordered => return Ok(ordered?),
            }
        }
        let account = self.replace_account(client, &stored).await?;
        Ok(account.new_order(&NewOrder::new(&names)).await?)
    }

    /// Creates an account in place of the `useless` one, unless another order has just done that.
    async fn replace_account(
        &self,
        client: &Client,
        useless: &StoredAccount,
    ) -> Result<Account, OrderError> {
        let Registration(turn) = self.host.part().get_or_init(Registration::default);
        let _turn = turn.lock().await;
        let builder = Account::builder_with_http(Box::new(client.clone()));
        let current = self.read(&ACCOUNTS, self.issuer.account()).await?;
        if current != *useless {
            let credentials = serde_json::from_str(&current.credentials)?;
            return Ok(builder.from_credentials(credentials).await?);
        }

        let settings = &self.issuer.settings;
        let contact = settings.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = contact.as_deref();
        let new = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = builder.create(&new, settings.directory.clone(), None).await?;
        let stored = StoredAccount { credentials: serde_json::to_string(&credentials)? };
        self.change(&ACCOUNTS, self.issuer.account(), |_| Some(stored.clone())).await?;
        Ok(account)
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
        Ok(stored.map(|row| table.decode(row.bytes)).transpose()?.unwrap_or_default())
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
        .find_map(|challenge| challenge.error.as_ref())
        .map(ToString::to_string)
}
