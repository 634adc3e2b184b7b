//! The description of the block, and the way in which its tokens open operators' routes.

use crate::{api, audit, command::Command, tokens::Tokens};
use outrigger_command::CommandSet;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Block, Blocks, Description, Host,
    http::{AdminAudit, Exchange, OperatorTokens, route::Role},
    ownership::{Owned, Ownership, StoredRow},
    roles::{Erasure, Lifecycle, Roles, Storage},
};

/// The block of the console.
#[derive(Debug)]
pub struct ConsoleBlock;

impl Block for ConsoleBlock {
    fn describe(&self) -> Description {
        Description {
            name: "console",
            routes: api::ROUTES,
            errors: api::codes::ALL,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0a00..=0x0aff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            erasure: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for ConsoleBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Tokens::new(space.clone()));
        host.part().get_or_init(|| OperatorTokens(|x, secret| Box::pin(opens(x, secret))));
        host.part().get_or_init(|| {
            AdminAudit(|host, operation, request| Box::pin(record_admin(host, operation, request)))
        });
    }
}

impl Storage for ConsoleBlock {
    fn ownership(&self, _: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_store())
    }
}

impl Erasure for ConsoleBlock {
    fn erase_quotes<'a>(
        &self,
        space: &'a Space,
        blocks: &'static Blocks,
    ) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(crate::quotes::erase(space, blocks))
    }
}

/// Whether `secret` is a token with the role `write`. Its use is recorded.
async fn opens(x: &Exchange<'_>, secret: &str) -> bool {
    // Only the admin token manages tokens: one that could make others would outlive its revocation.
    if x.matched.route.path.starts_with("console/tokens") {
        return false;
    }
    let Some(tokens) = x.host.part::<Tokens>().get() else { return false };
    let Ok(Some(token)) = tokens.check(secret, x.host.is_store_unavailable()).await else {
        return false;
    };
    let may_act = token.role() == Role::Write;
    if may_act && x.parts.method != http::Method::GET {
        let request = format!("{} {}", x.parts.method, x.path);
        audit::record_action(
            &tokens.space,
            &token.name,
            x.host.storage_name(),
            x.matched.route.name,
            request,
        )
        .await;
    }
    may_act
}

async fn record_admin(host: &Host, operation: &str, request: String) {
    if let Some(tokens) = host.part::<Tokens>().get() {
        audit::record_action(&tokens.space, "admin", host.storage_name(), operation, request).await;
    }
}
