//! The certificate authority (CA) of a trust domain: its roots and join tokens are in a key space, so that every process
//! that shares the space is the same authority.
//!
//! ```text
//!   init --> root 1 signs ------- rotate ----------> root 1 is trusted ---- longest leaf's life ---> gone
//!                                   `-> root 2, signed by root 1 too, signs ...
//! ```
//!
//! The root with the highest number signs. While the previous root is trusted, each leaf's chain includes that root's
//! cross-signature of the new one, so no host has to know of a rotation before it sees a certificate of the new root.
//!
//! The invariants: a token is used at most once, because the commit that uses it is conditional on it being unused; and
//! signing keys are stored only encrypted (sealed).

mod roots;

use crate::{
    AuthorityError, Credentials, EnrolAnswer, EnrolRequest, HostCredential, HostList, Identity,
    JoinToken, KeyRequest, Refused, STORE, SealKey, Trust, Usage,
    crypto::{certified, hex},
    fingerprint,
    signing::{self, RootKey, Span},
    tables::{ROOTS, RootRow, TOKENS, TokenRow},
    tls::{self, ChainCheck, ClientAuth},
    token::stored,
};
use outrigger_kernel::{Deadline, Wall, namespace_or_default, whole_millis};
use outrigger_keyspace::{Space, TransactError, Tx, Watch};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer},
    sign::SingleCertAndKey,
};
use std::{sync::Arc, time::Duration};

pub use roots::AuthorityStatus;
pub(crate) use roots::Roots;

/// How long a commit is retried on conflicts.
const COMMIT_WITHIN: Duration = Duration::from_secs(5);
/// How long a token is kept after it expires, so that a late use gets a specific error.
const TOKEN_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The minimum and maximum lifetime of a leaf certificate.
const LEAF_TTL_MIN: Duration = Duration::from_secs(10);
const LEAF_TTL_MAX: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// The lifetimes and the clock tolerance of an authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthoritySettings {
    /// The lifetime of the certificates of apps.
    pub leaf_ttl: Duration,
    /// The tolerated clock skew.
    pub skew: Duration,
    /// The lifetime of a root.
    pub root_ttl: Duration,
    /// The lifetime of a join token.
    pub token_ttl: Duration,
}

impl Default for AuthoritySettings {
    fn default() -> Self {
        Self {
            leaf_ttl: DAY,
            skew: Duration::from_secs(15 * 60),
            root_ttl: DAY * 365,
            token_ttl: Duration::from_secs(15 * 60),
        }
    }
}

/// What entitles a request to a certificate.
enum Proof<'a> {
    /// It is made with access to the store.
    Local,
    /// The key of a token's row.
    Token((String,)),
    /// The certificate chain that the connection was authenticated with.
    Chain(&'a [CertificateDer<'a>]),
}

/// The authority of one key space.
#[derive(Clone)]
pub struct Authority {
    space: Space,
    seal: SealKey,
    settings: AuthoritySettings,
}

impl Authority {
    /// The authority in `space`, whose keys are sealed with `seal`. Does not check that it exists.
    #[must_use]
    pub fn new(space: Space, seal: SealKey, settings: AuthoritySettings) -> Self {
        let leaf_ttl = settings.leaf_ttl.clamp(LEAF_TTL_MIN, LEAF_TTL_MAX);
        Self { space, seal, settings: AuthoritySettings { leaf_ttl, ..settings } }
    }

    fn now(&self) -> Wall {
        self.space.world().wall()
    }

    async fn transact<T, F, Fut>(&self, body: F) -> Result<T, AuthorityError>
    where
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<AuthorityError>>>,
    {
        let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        Ok(self.space.transact(deadline, body).await?.0)
    }

    /// Creates the first root for `trust_domain`. Returns `false`, and changes nothing, if an authority exists already.
    ///
    /// # Errors
    /// When the name of the trust domain is invalid, or the store fails.
    pub async fn init(&self, trust_domain: &str) -> Result<bool, AuthorityError> {
        crate::id::check_trust_domain(trust_domain)?;
        let (_, row) = self.new_root(trust_domain)?;
        let row = &row;
        let body = async |tx: Tx| {
            let roots = Roots::read(&tx).await?;
            if roots.is_empty() {
                tx.put(&ROOTS, &(1,), row, None);
            }
            Ok(roots.is_empty())
        };
        self.transact(body).await
    }

    fn new_root(&self, trust_domain: &str) -> Result<(RootKey, RootRow), AuthorityError> {
        let root = signing::root(trust_domain, self.root_span())?;
        let sealed_key = self.seal.seal(&root.key, &fingerprint(&root.der))?;
        let row = RootRow {
            trust_domain: trust_domain.to_owned(),
            certificate: root.der.to_vec(),
            sealed_key,
            ..RootRow::default()
        };
        Ok((root, row))
    }

    fn root_span(&self) -> Span {
        Span { from: self.now(), lasts: self.settings.root_ttl }
    }

    /// The trust domain and the roots.
    ///
    /// # Errors
    /// [`AuthorityError::Absent`], and when the store fails.
    pub async fn status(&self) -> Result<AuthorityStatus, AuthorityError> {
        let now = self.now();
        let roots = self.transact(async |tx: Tx| Roots::read(&tx).await).await?;
        roots.status(now).ok_or(AuthorityError::Absent)
    }

    /// Watches the roots for changes.
    #[must_use]
    pub fn watch(&self) -> Watch {
        self.space.watch(ROOTS.range(&()))
    }

    /// Creates a single-use token with which a host joins as the app `app_id` of `namespace`.
    ///
    /// # Errors
    /// When a name is invalid, or there is no authority.
    pub async fn token(&self, namespace: &str, app_id: &str) -> Result<JoinToken, AuthorityError> {
        let status = self.status().await?;
        Identity::new(&status.trust_domain, namespace, app_id)?;
        self.token_for(&status, (namespace, app_id), String::new()).await
    }

    /// Creates a single-use token with which the host `name` uses this store for `ttl`, unless it is revoked.
    ///
    /// # Errors
    /// As [`HostList::issue`], and when there is no authority.
    pub async fn host_token(
        &self,
        name: &str,
        ttl: Duration,
    ) -> Result<(JoinToken, HostCredential), AuthorityError> {
        let status = self.status().await?;
        let host = HostList::new(self.space.clone()).issue(name, ttl).await?;
        Ok((self.token_for(&status, STORE, host.subject()).await?, host))
    }

    async fn token_for(
        &self,
        status: &AuthorityStatus,
        (namespace, app_id): (&str, &str),
        host: String,
    ) -> Result<JoinToken, AuthorityError> {
        let signing = status.signing().ok_or(AuthorityError::Absent)?;
        let token = JoinToken::new(&signing.certificate)?;
        let expires = self.now().plus(self.settings.token_ttl);
        let row = TokenRow {
            namespace: namespace_or_default(namespace).to_owned(),
            app_id: app_id.to_owned(),
            expires_ms: expires.0,
            host,
            ..TokenRow::default()
        };

        let key = token_key(token.secret());
        let row = &row;
        let delete_at = Some(expires.plus(TOKEN_RETENTION));
        let body = async |tx: Tx| {
            if row.host.is_empty() && is_store(namespace, app_id) {
                HostCredential::check_unnamed(&tx).await?;
            }
            tx.put(&TOKENS, &key, row, delete_at);
            Ok(())
        };
        self.transact(body).await?;
        Ok(token)
    }

    /// Issues a key and a certificate for the app `app_id` of `namespace`, without authentication.
    ///
    /// # Errors
    /// When a name is invalid, or there is no authority.
    pub async fn issue(
        &self,
        namespace: &str,
        app_id: &str,
    ) -> Result<Credentials, AuthorityError> {
        self.issue_for(namespace, app_id, self.settings.leaf_ttl).await
    }

    /// Like [`Self::issue`], with the lifetime `ttl`.
    ///
    /// # Errors
    /// When a name is invalid, or there is no authority.
    pub async fn issue_for(
        &self,
        namespace: &str,
        app_id: &str,
        ttl: Duration,
    ) -> Result<Credentials, AuthorityError> {
        let key = KeyRequest::new()?;
        let request = EnrolRequest {
            key_request: key.request().to_vec(),
            namespace: namespace.to_owned(),
            app_id: app_id.to_owned(),
            ..EnrolRequest::default()
        };
        let response =
            self.sign(&request, Proof::Local, ttl.clamp(LEAF_TTL_MIN, LEAF_TTL_MAX)).await?;
        Ok(key.answered(response, namespace, app_id)?)
    }

    /// Handles a host's certificate request, which is authorised by a token's secret or by `authenticated`, the
    /// certificate chain whose key the connection has proved. The certificate stands for the same [`HostCredential`] as its
    /// proof.
    ///
    /// # Errors
    /// [`AuthorityError::Refused`] when neither authorises the requested identity.
    pub async fn enrol(
        &self,
        request: &EnrolRequest,
        authenticated: Option<&[CertificateDer<'_>]>,
    ) -> Result<EnrolAnswer, AuthorityError> {
        let proof = if request.secret.is_empty() {
            Proof::Chain(authenticated.ok_or(Refused::NoProof)?)
        } else {
            Proof::Token(token_key(&request.secret))
        };
        self.sign(request, proof, self.settings.leaf_ttl).await
    }

    /// Signs the request, and consumes a token in the same commit. The certificate is returned only after that commit.
    async fn sign(
        &self,
        request: &EnrolRequest,
        proof: Proof<'_>,
        ttl: Duration,
    ) -> Result<EnrolAnswer, AuthorityError> {
        let now = self.now();
        let proof = &proof;
        let body = async |tx: Tx| {
            let roots = Roots::read(&tx).await?;
            let host = match proof {
                Proof::Local => None,
                Proof::Token(token) => {
                    let row = tx.get(&TOKENS, token).await?.map(|(row, _)| row);
                    let used = consume_token(row, request, now)
                        .map_err(|refused| TransactError::Refused(refused.into()))?;
                    let delete_at = Some(Wall(used.expires_ms).plus(TOKEN_RETENTION));
                    tx.put(&TOKENS, token, &used, delete_at);
                    HostCredential::parse(&used.host)
                }
                Proof::Chain(chain) => {
                    self.check_renewal(&roots, request, chain).map_err(TransactError::Refused)?;
                    chain.first().and_then(|leaf| HostCredential::of(leaf))
                }
            };

            if let Some(host) = &host {
                host.check(&tx, now).await?;
            } else if !matches!(proof, Proof::Local)
                && is_store(&request.namespace, &request.app_id)
            {
                // The store's own certificate has no credential either, but is issued locally.
                HostCredential::check_unnamed(&tx).await?;
            }
            let response = self.signed(&tx, &roots, request, host.as_ref(), now, ttl);
            response.map_err(TransactError::Refused)
        };
        self.transact(body).await
    }

    /// Verifies `chain` again, since its root may have been retired after the handshake.
    fn check_renewal(
        &self,
        roots: &Roots,
        request: &EnrolRequest,
        chain: &[CertificateDer<'_>],
    ) -> Result<(), AuthorityError> {
        let now = self.now();
        let (_, row) = roots.signing().ok_or(AuthorityError::Absent)?;
        let bundle: Vec<_> = roots.bundle(now).into_iter().map(CertificateDer::from).collect();
        let trust = Trust::new(&row.trust_domain, &bundle, self.settings.skew)?;
        let identity = trust.app(chain, Usage::Client, now)?;
        if identity.is_app(&request.namespace, &request.app_id) {
            return Ok(());
        }
        let expected = format!("{}/{}", request.namespace, request.app_id);
        Err(Refused::OtherIdentity { expected, found: identity.to_string() }.into())
    }

    fn signed(
        &self,
        tx: &Tx,
        roots: &Roots,
        request: &EnrolRequest,
        host: Option<&HostCredential>,
        now: Wall,
        ttl: Duration,
    ) -> Result<EnrolAnswer, AuthorityError> {
        let (number, row) = roots.signing().ok_or(AuthorityError::Absent)?;
        let identity = Identity::new(&row.trust_domain, &request.namespace, &request.app_id)?;
        let ttl = ttl.min(roots::expires_at(row).since(now));
        let ttl = host.map_or(ttl, |host| ttl.min(host.expires.since(now)));
        let span = Span { from: now, lasts: ttl };
        let leaf =
            signing::requested(&self.unseal(row)?, &identity, host, &request.key_request, span)?;

        // After a rotation the root stays trusted for this long, so that none of its leaves is cut off.
        let ttl_ms = whole_millis(ttl);
        if row.longest_leaf_ms < ttl_ms {
            let row = RootRow { longest_leaf_ms: ttl_ms, ..row.clone() };
            tx.put(&ROOTS, &(number,), &row, None);
        }

        let mut chain = vec![leaf.to_vec()];
        chain.extend(roots.cross_signatures(now));
        Ok(EnrolAnswer {
            chain,
            bundle: roots.bundle(now),
            skew_ms: u64::try_from(self.settings.skew.as_millis()).unwrap_or(0),
            ..EnrolAnswer::default()
        })
    }

    fn unseal(&self, row: &RootRow) -> Result<RootKey, AuthorityError> {
        let der = CertificateDer::from(row.certificate.clone());
        let key = self.seal.open(&row.sealed_key, &fingerprint(&der));
        Ok(RootKey { der, key: key.ok_or(AuthorityError::Sealed)? })
    }

    /// The TLS configuration of the authority's server, and the time at which to rebuild it. Clients authenticate with
    /// an app's certificate or with a token.
    ///
    /// The server presents its certificate, the cross-signatures and the roots, among which a joining host finds the
    /// root that its token names.
    ///
    /// # Errors
    /// [`AuthorityError::Absent`], and when the store fails.
    pub async fn server(&self) -> Result<(Arc<ServerConfig>, Wall), AuthorityError> {
        let now = self.now();
        let roots = self.transact(async |tx: Tx| Roots::read(&tx).await).await?;
        let (_, row) = roots.signing().ok_or(AuthorityError::Absent)?;
        let lasts = self.settings.leaf_ttl.min(roots::expires_at(row).since(now));
        let span = Span { from: now, lasts };
        let (key, leaf) = signing::for_authority(&self.unseal(row)?, &row.trust_domain, span)?;
        let bundle: Vec<_> = roots.bundle(now).into_iter().map(CertificateDer::from).collect();
        let trust = Trust::new(&row.trust_domain, &bundle, self.settings.skew)?;
        let mut chain = vec![leaf];
        chain.extend(roots.cross_signatures(now).into_iter().map(CertificateDer::from));
        chain.extend(bundle);

        let certificate = certified(&PrivatePkcs8KeyDer::from(key).into(), chain)?;
        let world = Arc::clone(self.space.world());
        let check: ChainCheck =
            Box::new(move |chain| trust.app(chain, Usage::Client, world.wall()).map(drop));
        let config = tls::server(
            Arc::new(SingleCertAndKey::from(certificate)),
            ClientAuth::Optional,
            check,
        )?;
        Ok((config, now.plus(lasts / 2)))
    }

    /// Creates a new signing root. The previous root stays trusted until the last of its leaves has expired.
    ///
    /// # Errors
    /// When there is no authority, or the maximum number of trusted roots is reached.
    pub async fn rotate(&self) -> Result<AuthorityStatus, AuthorityError> {
        self.rotate_if(|_| true).await
    }

    /// Rotates only if `condition` holds for the roots within the rotating transaction.
    async fn rotate_if(
        &self,
        condition: impl Fn(&Roots) -> bool,
    ) -> Result<AuthorityStatus, AuthorityError> {
        let status = self.status().await?;
        let condition = &condition;
        let (new, new_row) = self.new_root(&status.trust_domain)?;
        let new = &new;
        let new_row = &new_row;
        let now = self.now();
        let body = async |tx: Tx| {
            let roots = Roots::read(&tx).await?;
            if !condition(&roots) {
                return Ok(());
            }
            let next = self.add_root(&tx, &roots, new, new_row, now);
            next.map_err(TransactError::Refused)
        };
        self.transact(body).await?;
        self.status().await
    }

    fn add_root(
        &self,
        tx: &Tx,
        roots: &Roots,
        new: &RootKey,
        new_row: &RootRow,
        now: Wall,
    ) -> Result<(), AuthorityError> {
        let (number, old) = roots.signing().ok_or(AuthorityError::Absent)?;
        if roots.is_full(now) {
            return Err(AuthorityError::Roots(
                "the maximum number of trusted roots is reached: wait until one is retired, or retire one",
            ));
        }

        let crossed =
            signing::crossed(&self.unseal(old)?, new, &new_row.trust_domain, self.root_span())?;
        let leaves = Duration::from_millis(old.longest_leaf_ms).max(self.settings.leaf_ttl);
        let retires = now.plus(leaves).plus(self.settings.skew);
        tx.put(&ROOTS, &(number,), &RootRow { retires_ms: retires.0, ..old.clone() }, None);
        let next = RootRow { crossed: crossed.to_vec(), ..new_row.clone() };
        tx.put(&ROOTS, &(number + 1,), &next, None);
        roots.retired(now).for_each(|number| tx.delete(&ROOTS, &(number,)));
        Ok(())
    }

    /// Stops trusting a root at once: hosts refuse the leaves it has signed as soon as they have the new roots.
    ///
    /// # Errors
    /// When no root's fingerprint starts with `fingerprint` (in hexadecimal), or it is that of the signing root.
    pub async fn retire(&self, fingerprint: &str) -> Result<AuthorityStatus, AuthorityError> {
        let body = async |tx: Tx| {
            let roots = Roots::read(&tx).await?;
            let number = roots.named(fingerprint).map_err(TransactError::Refused)?;
            tx.delete(&ROOTS, &(number,));
            Ok(())
        };
        self.transact(body).await?;
        self.status().await
    }

    /// Deletes retired roots, and rotates once two thirds of the signing root's lifetime have passed. Returns whether
    /// anything changed.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn maintain(&self) -> Result<bool, AuthorityError> {
        let now = self.now();
        let body = async |tx: Tx| {
            let roots = Roots::read(&tx).await?;
            let retired: Vec<u32> = roots.retired(now).collect();
            retired.iter().for_each(|number| tx.delete(&ROOTS, &(*number,)));
            Ok((!retired.is_empty(), roots.is_old(now)))
        };

        let (has_removed, is_old) = self.transact(body).await?;
        if is_old {
            // Check again in the transaction: all processes that share the authority get here at the same time.
            self.rotate_if(|roots| roots.is_old(now)).await?;
        }
        Ok(has_removed || is_old)
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("settings", &self.settings).finish_non_exhaustive()
    }
}

fn token_key(secret: &[u8]) -> (String,) {
    (hex(&stored(secret)),)
}

/// Validates a token for `request`, and returns its row marked as used.
fn consume_token(
    row: Option<TokenRow>,
    request: &EnrolRequest,
    now: Wall,
) -> Result<TokenRow, Refused> {
    let row = row.ok_or(Refused::UnknownToken)?;
    // An identical request is a retry after a lost response. Only the holder of its private key can use the
    // certificate.
    let used_for = fingerprint(&request.key_request).to_vec();
    if row.used_ms != 0 && row.used_for != used_for {
        return Err(Refused::UsedToken);
    }
    if row.expires_ms <= now.0 {
        return Err(Refused::ExpiredToken);
    }

    let namespace = namespace_or_default(&request.namespace);
    if row.namespace != namespace || row.app_id != request.app_id {
        return Err(Refused::TokenForAnother {
            expected: format!("{}/{}", row.namespace, row.app_id),
            asked: crate::id::shown(&format!("{namespace}/{}", request.app_id)),
        });
    }
    Ok(TokenRow { used_ms: now.0.max(1), used_for, ..row })
}

/// Whether this is the identity with which other hosts use the store.
fn is_store(namespace: &str, app_id: &str) -> bool {
    (namespace_or_default(namespace), app_id) == STORE
}
