//! Authentication errors: why a certificate or a join token is refused. Every reason has a stable code, and says what to do.

use outrigger_kernel::{Kind, Problem};

/// Why a proof of identity is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A name is not valid in a SPIFFE id.
    #[error("{name:?} cannot be part of an identity: it is made of {rule}")]
    BadName {
        /// The name.
        name: String,
        /// The allowed characters.
        rule: &'static str,
    },
    /// The SPIFFE id is not that of an app.
    #[error(
        "{uri:?} is not the identity of an app: spiffe://<trust domain>/ns/<namespace>/<app id>"
    )]
    NotAnApp {
        /// The rejected URI.
        uri: String,
    },
    /// The certificate is malformed, or has a duplicate extension.
    #[error("the certificate cannot be read: {0}")]
    Unreadable(String),
    /// No certificate was presented.
    #[error("no certificate was shown")]
    NoCertificate,
    /// The certificate has no URI name, or several.
    #[error("the certificate has {0} URIs as names, and must have exactly one")]
    NotOneName(usize),
    /// The certificate expired this many seconds ago.
    #[error("the certificate expired {0} s ago")]
    Expired(u64),
    /// The certificate becomes valid in this many seconds.
    #[error("the certificate is valid only in {0} s: the clock of one of the two hosts is wrong")]
    NotYetValid(u64),
    /// The certificate is not signed by a trusted root, or is for another use.
    #[error("the certificate does not lead to a root that is trusted here: {0}")]
    Untrusted(String),
    /// A CA certificate was presented as a leaf.
    #[error("the certificate is one of an authority, not of an app")]
    IsAuthority,
    /// The identity belongs to another trust domain.
    #[error("{found} belongs to the trust domain {theirs}, and this is {ours}")]
    OtherDomain {
        /// The identity.
        found: String,
        /// Its trust domain.
        theirs: String,
        /// The local trust domain.
        ours: String,
    },
    /// The identity is not the expected one.
    #[error("expected {expected}, and found {found}")]
    OtherIdentity {
        /// The expected identity.
        expected: String,
        /// The identity that was proved.
        found: String,
    },
    /// The key does not belong to the certificate.
    #[error("the key does not fit the certificate: {0}")]
    KeyMismatch(String),
    /// The text is not a join token.
    #[error("that is not a join token")]
    NotAToken,
    /// This authority has not issued the token.
    #[error("the join token is unknown here")]
    UnknownToken,
    /// The token has been used already.
    #[error("the join token has been used")]
    UsedToken,
    /// The token has expired.
    #[error("the join token has expired")]
    ExpiredToken,
    /// The token is for another app.
    #[error("the join token is for {expected}, and {asked} was asked for")]
    TokenForAnother {
        /// The app that the token is for.
        expected: String,
        /// The app in the request.
        asked: String,
    },
    /// The authority does not present the root that the token names.
    #[error("the authority does not show the root that the join token names")]
    OtherRoot,
    /// The request has neither a token nor a client certificate.
    #[error("neither a join token nor a certificate was shown")]
    NoProof,
    /// The request for a certificate cannot be used.
    #[error("the certificate request is not usable: {0}")]
    BadRequest(String),
    /// No app of this host has that name.
    #[error("no app here goes by the name {0:?}")]
    NoSuchName(String),
    /// The credential of this host is revoked.
    #[error("the token of the host {0} is revoked")]
    HostRevoked(String),
    /// The credential of this host has expired.
    #[error("the token of the host {0} has expired")]
    HostExpired(String),
    /// The store does not list the credential of this host.
    #[error("the token of the host {0} is not listed in the store")]
    HostUnknown(String),
}

impl Refused {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::BadName { .. } => "ERR_IDENTITY_BAD_NAME",
            Self::NotAnApp { .. } => "ERR_IDENTITY_NOT_AN_APP",
            Self::Unreadable(_) => "ERR_IDENTITY_UNREADABLE",
            Self::NoCertificate => "ERR_IDENTITY_NO_CERTIFICATE",
            Self::NotOneName(_) => "ERR_IDENTITY_NOT_ONE_NAME",
            Self::Expired(_) => "ERR_IDENTITY_EXPIRED",
            Self::NotYetValid(_) => "ERR_IDENTITY_NOT_YET_VALID",
            Self::Untrusted(_) => "ERR_IDENTITY_UNTRUSTED",
            Self::IsAuthority => "ERR_IDENTITY_IS_AUTHORITY",
            Self::OtherDomain { .. } => "ERR_IDENTITY_OTHER_DOMAIN",
            Self::OtherIdentity { .. } => "ERR_IDENTITY_SOMEBODY_ELSE",
            Self::KeyMismatch(_) => "ERR_IDENTITY_KEY_MISMATCH",
            Self::NotAToken => "ERR_IDENTITY_NOT_A_TOKEN",
            Self::UnknownToken => "ERR_IDENTITY_TOKEN_UNKNOWN",
            Self::UsedToken => "ERR_IDENTITY_TOKEN_USED",
            Self::ExpiredToken => "ERR_IDENTITY_TOKEN_EXPIRED",
            Self::TokenForAnother { .. } => "ERR_IDENTITY_TOKEN_FOR_ANOTHER",
            Self::OtherRoot => "ERR_IDENTITY_OTHER_ROOT",
            Self::NoProof => "ERR_IDENTITY_NO_PROOF",
            Self::BadRequest(_) => "ERR_IDENTITY_BAD_REQUEST",
            Self::NoSuchName(_) => "ERR_IDENTITY_NO_SUCH_NAME",
            Self::HostRevoked(_) => "ERR_IDENTITY_HOST_REVOKED",
            Self::HostExpired(_) => "ERR_IDENTITY_HOST_EXPIRED",
            Self::HostUnknown(_) => "ERR_IDENTITY_HOST_UNKNOWN",
        }
    }

    /// Advice on how to fix the error.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::BadName { .. } => "choose another name",
            Self::NotAnApp { .. } | Self::NotOneName(_) | Self::IsAuthority => {
                "have certificates issued for apps, with one name of this form and no other URI"
            }
            Self::Unreadable(_) => "check that the file is a complete PEM certificate",
            Self::NoCertificate | Self::NoProof => {
                "give the calling runtime an identity: `outrigger ca token`"
            }
            Self::Expired(_) => {
                "a certificate is renewed only before it expires, and while the authority can be reached: join anew with a token"
            }
            Self::NotYetValid(_) => "set the clocks of both hosts",
            Self::Untrusted(_) | Self::OtherRoot => {
                "both hosts must have joined the same authority: compare `outrigger ca show`"
            }
            Self::OtherDomain { .. } => "hosts call each other within one trust domain",
            Self::OtherIdentity { .. } => "the address belongs to another app: correct it",
            Self::KeyMismatch(_) => "give key and certificate that were made together",
            Self::NotAToken => "pass the text that `outrigger ca token` printed, whole",
            Self::UnknownToken | Self::UsedToken | Self::ExpiredToken => {
                "tokens are for one use within 15 minutes: make a new one with `outrigger ca token`"
            }
            Self::TokenForAnother { .. } => "make a token for this app and namespace",
            Self::BadRequest(_) => "both hosts should run the same version",
            Self::NoSuchName(_) => "the app is not hosted there, or has no identity yet",
            Self::HostRevoked(_) | Self::HostExpired(_) | Self::HostUnknown(_) => {
                "restart its runtimes with a new one: `outrigger cluster token --host NAME`, or `outrigger ca token --store --host NAME`"
            }
        }
    }

    /// The reason with its code and remedy, for a log or a response.
    #[must_use]
    pub fn explained(&self) -> String {
        format!("{self} ({}); {}", self.code(), self.remedy())
    }

    /// [`Self::remedy`] for a caller that has only the code.
    #[must_use]
    pub fn remedy_of(code: &str) -> Option<&'static str> {
        let text = String::new;
        let all = [
            Self::BadName { name: text(), rule: "" },
            Self::NotAnApp { uri: text() },
            Self::Unreadable(text()),
            Self::NoCertificate,
            Self::NotOneName(0),
            Self::Expired(0),
            Self::NotYetValid(0),
            Self::Untrusted(text()),
            Self::IsAuthority,
            Self::OtherDomain { found: text(), theirs: text(), ours: text() },
            Self::OtherIdentity { expected: text(), found: text() },
            Self::KeyMismatch(text()),
            Self::NotAToken,
            Self::UnknownToken,
            Self::UsedToken,
            Self::ExpiredToken,
            Self::TokenForAnother { expected: text(), asked: text() },
            Self::OtherRoot,
            Self::NoProof,
            Self::BadRequest(text()),
            Self::NoSuchName(text()),
            Self::HostRevoked(text()),
            Self::HostExpired(text()),
            Self::HostUnknown(text()),
        ];
        all.iter().find(|refused| refused.code() == code).map(Self::remedy)
    }
}

impl From<&Refused> for Problem {
    fn from(refused: &Refused) -> Self {
        Self::new(refused.code(), Kind::Forbidden, refused.to_string()).advise(refused.remedy())
    }
}
