//! What an authority promises: tokens for one use, rotation without interruption, keys that are sealed.

use super::{Fixture, HOUR, code};
use crate::{
    Authority, AuthorityError, AuthoritySettings, Credentials, EnrolRequest, Enrolled, Enrolments,
    KeyRequest, RootState, SealKey, Trust, Usage,
};
use outrigger_kernel::World;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Chain and bundle of what was given.
fn parts(credentials: &Credentials) -> [Vec<CertificateDer<'static>>; 2] {
    let [_, chain, bundle] = credentials.to_pem();
    [chain, bundle].map(|pem| {
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().unwrap()
    })
}

/// Whether a host with `own` trusts the certificate of `shown`.
fn trusts(fixture: &Fixture, own: &Credentials, shown: &Credentials) -> bool {
    let [_, bundle] = parts(own);
    let [chain, _] = parts(shown);
    let trust = Trust::new("public", &bundle, Duration::from_secs(900)).unwrap();
    let now = fixture.world.wall();
    let judged = [Usage::Client, Usage::Server].map(|usage| trust.app(&chain, usage, now));
    assert_eq!(judged[0].is_ok(), judged[1].is_ok());
    judged[0].is_ok()
}

#[tokio::test(start_paused = true)]
async fn there_is_one_authority_and_it_stays() {
    let fixture = Fixture::new("public").await;
    let before = fixture.authority.status().await.unwrap();
    assert!(!fixture.authority.init("other").await.unwrap());
    assert_eq!(fixture.authority.status().await.unwrap(), before);
    assert_eq!(before.trust_domain, "public");
    assert_eq!(before.roots.len(), 1);
    assert_eq!(before.roots[0].state, RootState::Signing);
    assert_eq!(
        before.roots[0].not_after.since(before.roots[0].not_before).as_secs() / 60,
        365 * 24 * 60 + 1
    );

    let given = fixture.authority.issue("prod", "shop").await.unwrap();
    assert_eq!(given.identity().to_string(), "spiffe://public/ns/prod/shop");
    let (from, to) = given.span().unwrap();
    assert_eq!(to.since(from), DAY + Duration::from_secs(60));
    let workload = fixture.own(given);
    assert_eq!(workload.renew_at().since(fixture.world.wall()), 16 * HOUR);
}

#[tokio::test(start_paused = true)]
async fn a_store_without_its_seal_signs_nothing() {
    let fixture = Fixture::new("public").await;
    let settings = AuthoritySettings::default();
    let stranger = Authority::new(fixture.space.clone(), SealKey::new().unwrap(), settings);
    assert_eq!(stranger.issue("", "shop").await.unwrap_err(), AuthorityError::Sealed);
    assert_eq!(stranger.rotate().await.unwrap_err(), AuthorityError::Sealed);
    assert!(stranger.status().await.is_ok());

    let empty = Authority::new(
        outrigger_keyspace::Space::new(
            outrigger_keyspace::memory::Memory::new(fixture.world.clone()),
            fixture.world.clone(),
        ),
        fixture.seal.clone(),
        settings,
    );
    assert_eq!(empty.issue("", "shop").await.unwrap_err(), AuthorityError::Absent);
    assert_eq!(empty.token("", "shop").await.unwrap_err(), AuthorityError::Absent);
    assert_eq!(empty.rotate().await.unwrap_err(), AuthorityError::Absent);
    assert!(!empty.maintain().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn of_two_concurrent_uses_of_a_token_one_joins() {
    let fixture = Fixture::new("public").await;
    for _ in 0..10 {
        let token = fixture.authority.token("", "shop").await.unwrap();
        let (one, other) = tokio::join!(
            fixture.join(token.secret(), "", "shop"),
            fixture.join(token.secret(), "", "shop")
        );
        let refused: Vec<String> = [one, other].into_iter().filter_map(Result::err).collect();
        assert_eq!(refused, ["ERR_IDENTITY_TOKEN_USED"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_was_lost_is_given_again() {
    let fixture = Fixture::new("public").await;
    let token = fixture.authority.token("", "shop").await.unwrap();
    let ask = async |key: &KeyRequest| {
        let request = EnrolRequest {
            secret: token.secret().to_vec(),
            key_request: key.request().to_vec(),
            app_id: "shop".to_owned(),
            ..EnrolRequest::default()
        };
        assert!(!format!("{request:?}").contains("secret"));
        fixture.authority.enrol(&request, None).await
    };

    let own = KeyRequest::new().unwrap();
    let other = KeyRequest::new().unwrap();
    ask(&own).await.unwrap();
    assert_eq!(code(&ask(&other).await.unwrap_err()), "ERR_IDENTITY_TOKEN_USED");

    let answer = ask(&own).await.unwrap();
    fixture.own(own.clone().answered(answer, "", "shop").unwrap());
    fixture.pass(Duration::from_secs(15 * 60));
    assert_eq!(code(&ask(&own).await.unwrap_err()), "ERR_IDENTITY_TOKEN_EXPIRED");
}

#[tokio::test(start_paused = true)]
async fn a_host_renews_with_the_certificate_it_has() {
    let fixture = Fixture::new("public").await;
    let token = fixture.authority.token("prod", "shop").await.unwrap();
    let mut held = fixture.join(token.secret(), "prod", "shop").await.unwrap();
    for _ in 0..5 {
        fixture.pass(HOUR * 16);
        let key = KeyRequest::new().unwrap();
        let request = EnrolRequest {
            key_request: key.request().to_vec(),
            namespace: "prod".to_owned(),
            app_id: "shop".to_owned(),
            ..EnrolRequest::default()
        };
        let answer = fixture.authority.enrol(&request, Some(&held.chain)).await.unwrap();
        let next = key.answered(answer, "prod", "shop").unwrap();
        fixture.own(held).replace(next.clone()).unwrap();
        held = next;
    }

    // The certificate of another app is not taken, and what was there stays.
    let own = fixture.own(held);
    let other = fixture.authority.issue("prod", "bank").await.unwrap();
    let before = own.expires();
    assert_eq!(own.replace(other).unwrap_err().code(), "ERR_IDENTITY_SOMEBODY_ELSE");
    assert_eq!(own.expires(), before);
    fixture.pass(DAY + HOUR);
    assert_eq!(own.replace(own.credentials()).unwrap_err().code(), "ERR_IDENTITY_EXPIRED");
}

#[tokio::test(start_paused = true)]
async fn certificates_of_before_and_after_a_rotation_trust_each_other() {
    let fixture = Fixture::new("public").await;
    let mut all = vec![fixture.authority.issue("", "a").await.unwrap()];
    for round in 1..=3 {
        let status = fixture.authority.rotate().await.unwrap();
        assert_eq!(status.roots.len(), round + 1);
        all.push(fixture.authority.issue("", "a").await.unwrap());
        // Hosts with and without the new root trust each other.
        for one in &all {
            assert!(all.iter().all(|other| trusts(&fixture, one, other)), "round {round}");
        }
    }

    // As many as can be trusted.
    assert!(matches!(fixture.authority.rotate().await, Err(AuthorityError::Roots(_))));
    fixture.pass(DAY + HOUR);
    assert!(fixture.authority.maintain().await.unwrap());
    let status = fixture.authority.status().await.unwrap();
    assert_eq!(status.roots.len(), 1);
    let last = fixture.authority.issue("", "a").await.unwrap();
    assert!(trusts(&fixture, &last, &last));
    assert!(!all.iter().any(|old| trusts(&fixture, &last, old)), "their time is over");
    let [chain, bundle] = parts(&last);
    assert_eq!((chain.len(), bundle.len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_root_is_trusted_for_as_long_as_its_longest_leaf() {
    let fixture = Fixture::new("public").await;
    let long = fixture.authority.issue_for("", "a", DAY * 30).await.unwrap();
    fixture.authority.rotate().await.unwrap();
    fixture.pass(DAY * 29);
    let new = fixture.authority.issue("", "b").await.unwrap();
    assert!(trusts(&fixture, &new, &long) && trusts(&fixture, &long, &new));
    fixture.pass(DAY + HOUR);
    assert!(fixture.authority.maintain().await.unwrap());
    assert_eq!(fixture.authority.status().await.unwrap().roots.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_root_that_is_retired_is_trusted_no_more() {
    let fixture = Fixture::new("public").await;
    let before = fixture.authority.issue("", "a").await.unwrap();
    let first = fixture.authority.status().await.unwrap().roots[0].hex();
    for wrong in ["", "ffffffff", &first[..7]] {
        assert!(fixture.authority.retire(wrong).await.is_err());
    }
    let error = fixture.authority.retire(&first).await.unwrap_err();
    assert!(error.to_string().contains("that is the signing root"), "{error}");
    fixture.authority.rotate().await.unwrap();
    assert_eq!(fixture.authority.retire(&first[..12].to_uppercase()).await.unwrap().roots.len(), 1);
    let after = fixture.authority.issue("", "a").await.unwrap();
    assert!(trusts(&fixture, &after, &after) && !trusts(&fixture, &after, &before));
}

#[tokio::test(start_paused = true)]
async fn an_old_root_is_followed_by_itself() {
    let fixture = Fixture::new("public").await;
    assert!(!fixture.authority.maintain().await.unwrap());
    fixture.pass(DAY * 200);
    assert!(!fixture.authority.maintain().await.unwrap());
    fixture.pass(DAY * 50);
    // All processes that share it look at once, and there is one new root.
    let maintain = || fixture.authority.maintain();
    let (one, other, third) = tokio::join!(maintain(), maintain(), maintain());
    assert!(one.unwrap() || other.unwrap() || third.unwrap());
    assert_eq!(fixture.authority.status().await.unwrap().roots.len(), 2);
    assert!(!fixture.authority.maintain().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn certificates_from_elsewhere_are_kept_sealed() {
    let fixture = Fixture::new("public").await;
    let kept = Enrolments::new(fixture.space.clone(), fixture.seal.clone());
    assert!(kept.get("", "shop").await.unwrap().is_none());
    let credentials = fixture.authority.issue("", "shop").await.unwrap();
    let enrolled = Enrolled { authority: "https://a:1".to_owned(), credentials };
    kept.put(&enrolled).await.unwrap();
    let read = kept.get("default", "shop").await.unwrap().unwrap();
    assert_eq!(read.authority, "https://a:1");
    assert_eq!(read.credentials.to_pem(), enrolled.credentials.to_pem());
    let stranger = Enrolments::new(fixture.space.clone(), SealKey::new().unwrap());
    assert!(stranger.get("", "shop").await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn files_hold_what_was_given() {
    let fixture = Fixture::new("public").await;
    let given = fixture.authority.issue("", "shop").await.unwrap();
    let [key, chain, bundle] = given.to_pem();
    let skew = Duration::from_secs(900);
    let read = Credentials::from_pem(key.as_bytes(), chain.as_bytes(), bundle.as_bytes(), skew);
    assert_eq!(fixture.own(read.unwrap()).identity(), *given.identity());
    let name = fixture.authority.issue("", "a/b").await.unwrap_err();
    assert_eq!(code(&name), "ERR_IDENTITY_BAD_NAME");
}
