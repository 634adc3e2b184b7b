//! Credentials of named hosts: renewal, expiry, revocation, and retired roots.

use super::{Fixture, HOUR, code};
use crate::{Credentials, EnrolRequest, HostList, KeyRequest, Revocations, STORE, tables::HOSTS};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::Write;
use std::{pin::pin, time::Duration};

impl Fixture {
    async fn host(&self, name: &str, ttl: Duration) -> Credentials {
        let (token, _) = self.authority.host_token(name, ttl).await.unwrap();
        self.join(token.secret(), STORE.0, STORE.1).await.unwrap()
    }

    async fn renew(&self, held: &Credentials) -> Result<Credentials, String> {
        let key = KeyRequest::new().unwrap();
        let request = EnrolRequest {
            key_request: key.request().to_vec(),
            namespace: STORE.0.to_owned(),
            app_id: STORE.1.to_owned(),
            ..EnrolRequest::default()
        };
        let answer = self.authority.enrol(&request, Some(&held.chain)).await;
        Ok(key.answered(answer.map_err(|error| code(&error))?, STORE.0, STORE.1).unwrap())
    }

    fn list(&self) -> HostList {
        HostList::new(self.space.clone())
    }

    async fn lose_list(&self) {
        for entry in self.list().all().await.unwrap() {
            let key = HOSTS.key(&(entry.credential.name, entry.credential.id));
            self.space.write(vec![Write::Delete { key }]).await.unwrap();
        }
    }

    /// The code with which `refused` ends within ten seconds.
    async fn soon(
        &self,
        refused: impl Future<Output = crate::Refused> + Send,
    ) -> Option<&'static str> {
        let deadline = Deadline::after(&*self.world, Duration::from_secs(10));
        within(&*self.world, deadline, refused).await.ok().map(|refused| refused.code())
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_keeps_the_name_and_ends_with_the_expiry() {
    let fixture = Fixture::new("public").await;
    let first = fixture.host("south-1", HOUR * 30).await;
    fixture.pass(HOUR * 16);
    let second = fixture.renew(&first).await.unwrap();
    let host = second.host().unwrap();
    assert_eq!((Some(&host), &*host.name), (first.host().as_ref(), "south-1"));
    assert!(second.span().unwrap().1 <= host.expires);
    // The certificate is still within the allowance for clocks.
    fixture.pass(HOUR * 14 + Duration::from_secs(1));
    assert_eq!(fixture.renew(&second).await.unwrap_err(), "ERR_IDENTITY_HOST_EXPIRED");
}

#[tokio::test(start_paused = true)]
async fn revoking_a_name_ends_its_connections_renewals_and_unused_tokens() {
    let fixture = Fixture::new("public").await;
    let revocations = Revocations::new(fixture.space.clone());
    drop(fixture.world.spawn("follow", Box::pin(revocations.clone().follow())));
    let south = fixture.host("south", HOUR).await;
    let other = fixture.host("south-2", HOUR).await;
    let (unused, _) = fixture.authority.host_token("south", HOUR).await.unwrap();
    let mut open = pin!(revocations.refused(&south.chain, None));
    assert_eq!(fixture.soon(&mut open).await, None);

    assert_eq!(fixture.list().revoke("south", None).await.unwrap().len(), 2);
    let revoked = "ERR_IDENTITY_HOST_REVOKED";
    assert_eq!(fixture.soon(open).await, Some(revoked));
    assert_eq!(fixture.renew(&south).await.unwrap_err(), revoked);
    assert_eq!(fixture.join(unused.secret(), STORE.0, STORE.1).await.unwrap_err(), revoked);
    for admitted in [other, fixture.host("south", HOUR).await] {
        assert_eq!(fixture.soon(revocations.refused(&admitted.chain, None)).await, None);
    }
    fixture.lose_list().await;
    revocations.refresh().await.unwrap();
    assert_eq!(revocations.check(&south.chain).unwrap_err().code(), revoked);
}

#[tokio::test(start_paused = true)]
async fn a_credential_that_the_copy_lacks_is_looked_up() {
    let fixture = Fixture::new("public").await;
    let revocations = Revocations::new(fixture.space.clone());
    let lost = fixture.host("a", HOUR).await;
    fixture.lose_list().await;
    let new = fixture.host("b", HOUR).await;
    let unnamed = fixture.workload("shop").await.credentials();
    let refused =
        async |held: &Credentials| fixture.soon(revocations.refused(&held.chain, None)).await;
    assert_eq!(refused(&lost).await, Some("ERR_IDENTITY_HOST_UNKNOWN"));
    assert_eq!((refused(&new).await, refused(&unnamed).await), (None, None));

    let mut open = pin!(revocations.refused(&new.chain, None));
    assert_eq!(fixture.soon(&mut open).await, None);
    fixture.pass(HOUR);
    assert_eq!(fixture.soon(open).await, Some("ERR_IDENTITY_HOST_EXPIRED"));
}

#[tokio::test(start_paused = true)]
async fn retiring_a_root_ends_only_the_connections_that_depend_on_it() {
    let fixture = Fixture::new("public").await;
    let own = fixture.workload("shop").await;
    let old = fixture.host("old", HOUR).await;
    let first = fixture.authority.rotate().await.unwrap().roots[0].hex();
    let new = fixture.host("new", HOUR).await;
    let mut old_open = pin!(own.distrusted(&old.chain));
    let new_open = own.distrusted(&new.chain);
    own.replace(fixture.authority.issue("", "shop").await.unwrap()).unwrap();
    assert_eq!(fixture.soon(&mut old_open).await, None);

    fixture.authority.retire(&first).await.unwrap();
    assert_eq!(fixture.renew(&old).await.unwrap_err(), "ERR_IDENTITY_UNTRUSTED");
    fixture.pass(HOUR * 2);
    own.replace(fixture.authority.issue("", "shop").await.unwrap()).unwrap();
    assert_eq!(fixture.soon(old_open).await, Some("ERR_IDENTITY_UNTRUSTED"));
    assert_eq!(fixture.soon(new_open).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_host_of_the_store_learns_of_a_retired_root_without_renewing() {
    let fixture = Fixture::new("public").await;
    let old = fixture.host("old", HOUR).await;
    let first = fixture.authority.rotate().await.unwrap().roots[0].hex();
    let own = fixture.own(fixture.host("new", HOUR).await);
    let revocations = Revocations::new(fixture.space.clone());
    drop(fixture.world.spawn("roots", Box::pin(revocations.clone().follow_roots(own.clone()))));
    let mut open = revocations.refused(&old.chain, Some(&own));
    assert_eq!(fixture.soon(&mut open).await, None);
    fixture.authority.retire(&first).await.unwrap();
    assert_eq!(fixture.soon(open).await, Some("ERR_IDENTITY_UNTRUSTED"));
}

#[tokio::test(start_paused = true)]
async fn hosts_without_a_name_are_revoked_together() {
    let fixture = Fixture::new("public").await;
    let revocations = Revocations::new(fixture.space.clone());
    drop(fixture.world.spawn("follow", Box::pin(revocations.clone().follow())));
    let token = async || fixture.authority.token(STORE.0, STORE.1).await;
    let unnamed = fixture.join(token().await.unwrap().secret(), STORE.0, STORE.1).await.unwrap();
    let unused = token().await.unwrap();
    let named = fixture.host("south", HOUR).await;
    let mut open = pin!(revocations.refused(&unnamed.chain, None));
    assert_eq!(fixture.soon(&mut open).await, None);

    fixture.list().revoke_unnamed().await.unwrap();
    let revoked = "ERR_IDENTITY_HOST_REVOKED";
    assert_eq!(fixture.soon(open).await, Some(revoked));
    assert_eq!(fixture.renew(&unnamed).await.unwrap_err(), revoked);
    assert_eq!(fixture.join(unused.secret(), STORE.0, STORE.1).await.unwrap_err(), revoked);
    assert_eq!(code(&token().await.map(drop).unwrap_err()), revoked);

    assert_eq!(fixture.soon(revocations.refused(&named.chain, None)).await, None);
    fixture.renew(&named).await.unwrap();
    fixture.authority.issue(STORE.0, STORE.1).await.unwrap();
    let of_app = fixture.authority.token("default", "shop").await.unwrap();
    fixture.join(of_app.secret(), "default", "shop").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_pods_of_a_namespace_share_one_entry_until_it_is_revoked() {
    let fixture = Fixture::new("public").await;
    let list = fixture.list();
    let (first, second) = tokio::join!(list.of_pods("live"), list.of_pods("live"));
    let first = first.unwrap();
    assert_eq!(first, second.unwrap());
    assert_eq!(first.namespace(), Some("live"));
    assert_ne!(list.of_pods("liv").await.unwrap().id, first.id);
    assert!(list.issue(&first.name, HOUR).await.is_err());

    list.revoke(&first.name, None).await.unwrap();
    let next = list.of_pods("live").await.unwrap();
    fixture.pass(HOUR * 24 * 8);
    list.of_pods("trial").await.unwrap();
    assert!(list.all().await.unwrap().iter().all(|entry| entry.credential != first));
    assert!(list.check(&first).await.is_err() && list.check(&next).await.is_ok());
}
