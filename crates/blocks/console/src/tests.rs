//! Tests of tokens, the audit trail, and the checks of `Host` and `Origin`.

use crate::{
    ConsoleOptions, audit, guard,
    tables::{Action, Token},
    tokens::{Tokens, hash, new_secret},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_server::http::route::Role;
use outrigger_sim::SimWorld;
use std::time::Duration;

fn space() -> Space {
    let world = SimWorld::new(1);
    Space::new(Memory::new(world.clone()), world)
}

#[tokio::test(start_paused = true)]
async fn a_token_works_until_it_expires_or_is_revoked() {
    let tokens = Tokens::new(space());
    let world = &**tokens.space.world();
    let now = tokens.space.now().0;
    let deadline = Deadline::after(world, Duration::from_secs(600));
    let [ann, bob, unknown] = [(); 3].map(|()| new_secret().unwrap());
    for (secret, name) in [(&ann, "ann"), (&bob, "bob")] {
        assert!(
            tokens
                .add(secret, &Token::new(name, Role::Read, now, now + 60_000), deadline)
                .await
                .unwrap()
        );
    }

    let role = async |secret| tokens.check(secret, false).await.unwrap().map(|token| token.role());
    assert_eq!((role(&ann).await, role(&unknown).await), (Some(Role::Read), None));
    assert_eq!(tokens.revoke("ann", deadline).await.unwrap(), 1);
    assert_eq!((role(&ann).await, role(&bob).await), (None, Some(Role::Read)));
    world.sleep(Duration::from_secs(60)).await;
    assert_eq!((role(&bob).await, tokens.list().await.unwrap().len()), (None, 0));
}

#[tokio::test(start_paused = true)]
async fn a_token_that_another_runtime_has_revoked_does_not_return_in_an_outage() {
    let tokens = Tokens::new(space());
    let world = &**tokens.space.world();
    let now = tokens.space.now().0;
    let deadline = Deadline::after(world, Duration::from_secs(600));
    let secrets = [(); 2].map(|()| new_secret().unwrap());
    for (secret, name) in secrets.iter().zip(["ann", "bob"]) {
        let token = Token::new(name, Role::Write, now, now + 60_000);
        tokens.add(secret, &token, deadline).await.unwrap();
        tokens.check(secret, false).await.unwrap().unwrap();
    }

    world.sleep(Duration::from_secs(1)).await;
    Tokens::new(tokens.space.clone()).revoke("ann", deadline).await.unwrap();
    world.sleep(Duration::from_secs(1)).await;
    let are_valid = secrets.map(|secret| tokens.valid_in_outage(&hash(&secret)).is_some());
    assert_eq!(are_valid, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn the_audit_trail_keeps_the_last_actions() {
    let space = space();
    for _ in 0..audit::KEPT + 5 {
        audit::record(&space, None, Action::default()).await.unwrap();
    }
    let (newest, has_more) = audit::page(&space, u64::MAX).await.unwrap();
    assert_eq!((newest[0].0, has_more), (audit::KEPT + 5, true));
    let (oldest, has_more) = audit::page(&space, 8).await.unwrap();
    assert_eq!(
        (oldest.iter().map(|(number, _)| *number).collect::<Vec<_>>(), has_more),
        (vec![7, 6], false)
    );
}

#[test]
fn only_known_hosts_and_their_own_pages_pass() {
    for (host, origin, is_behind_proxy, passes) in [
        ("localhost:3580", "", false, true),
        ("[::1]:3580", "http://[::1]:3580", false, true),
        ("Console.Shop.test", "https://console.shop.test", false, true),
        ("localhost.other.test", "", false, false),
        ("127.0.0.1.other.test:3580", "", false, false),
        ("localhost:3580", "http://localhost:3000", false, false),
        ("localhost:3580", "null", true, false),
        ("localhost:3580", "https://console.shop.test", false, false),
        ("localhost:3580", "https://console.shop.test", true, true),
    ] {
        let options = ConsoleOptions {
            hosts: vec![guard::host_name("https://console.shop.test:443/")],
            is_behind_proxy,
            trace_url: None,
        };
        let request = http::Request::get("/").header("host", host);
        let request = if origin.is_empty() { request } else { request.header("origin", origin) };
        assert_eq!(
            guard::check(&options, &request.body(()).unwrap().into_parts().0).is_ok(),
            passes,
            "{host} {origin}"
        );
    }
}
