//! What the Kubernetes controller uses: the annotation that it adds to documents, and what it checks before it sends one.

pub use crate::{
    annotation::{ANNOTATION, Resolved, Service},
    guards::Bypass,
    tls::{is_authority, is_certificate},
};
