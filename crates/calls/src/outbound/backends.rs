//! [`Backends`]: the copies of endpoints through which a gateway calls them.

use crate::HttpEndpoint;
use arc_swap::ArcSwap;
use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

/// The copy of each endpoint, by the address of the original. Each request of a gateway asks for one.
#[derive(Default)]
pub(super) struct Backends(ArcSwap<HashMap<usize, Backend, foldhash::fast::RandomState>>);

#[derive(Clone)]
struct Backend {
    /// Also keeps another endpoint from getting its address.
    original: Weak<HttpEndpoint>,
    copy: Arc<HttpEndpoint>,
}

impl Backends {
    /// The copy of `endpoint`, which `make` creates if there is none yet. Copies of dropped endpoints are removed then.
    pub(super) fn of(
        &self,
        endpoint: &Arc<HttpEndpoint>,
        make: impl FnOnce() -> HttpEndpoint,
    ) -> Arc<HttpEndpoint> {
        let address = Arc::as_ptr(endpoint).addr();
        if let Some(backend) = self.0.load().get(&address) {
            return Arc::clone(&backend.copy);
        }

        let backend = Backend { original: Arc::downgrade(endpoint), copy: Arc::new(make()) };
        self.0.rcu(|all| {
            let mut all = HashMap::clone(all);
            all.retain(|_, backend| backend.original.strong_count() > 0);
            all.insert(address, backend.clone());
            all
        });
        backend.copy
    }
}

#[cfg(test)]
#[test]
fn an_endpoint_has_one_copy_until_it_is_replaced() {
    let endpoint = |url| {
        let base = crate::Base::parse(url).unwrap();
        HttpEndpoint { name: "shop".to_owned(), base, headers: Vec::new(), tls: None, own: None }
    };
    let backends = Backends::default();
    let copy_of = |original: &Arc<_>| backends.of(original, || HttpEndpoint::clone(original));

    let old = Arc::new(endpoint("http://old.example"));
    let old_copy = Arc::downgrade(&copy_of(&old));
    assert!(old_copy.ptr_eq(&Arc::downgrade(&copy_of(&old))));

    drop(old);
    let new = Arc::new(endpoint("http://new.example"));
    assert_eq!(copy_of(&new).base, new.base);
    assert_eq!(old_copy.strong_count(), 0);
}
