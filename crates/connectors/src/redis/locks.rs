//! Locks in Redis, stored as by Dapr's component: the key `lock||RESOURCE` has the owner as its value, and the lock's
//! lifetime.

use super::RedisClient;
use outrigger_coordination::{ExternalLocks, LockError, Released};
use outrigger_kernel::{BoxFuture, whole_millis};
use redis::{Script, Value, cmd};
use std::{sync::LazyLock, time::Duration};

static RELEASE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        r#"
local owner = redis.call("GET", KEYS[1])
if not owner then return 1 end
if owner ~= ARGV[1] then return 2 end
redis.call("DEL", KEYS[1])
return 0
"#,
    )
});

static RENEW: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        r#"
if redis.call("GET", KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call("PEXPIRE", KEYS[1], ARGV[2])
"#,
    )
});

/// A lock store in Redis.
pub(crate) struct RedisLocks(pub(crate) RedisClient);

impl ExternalLocks for RedisLocks {
    fn try_acquire<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>> {
        Box::pin(async move {
            let mut set = cmd("SET");
            set.arg(key(resource)).arg(owner).arg("NX").arg("PX").arg(milliseconds(ttl));
            let reply: Value = self.0.write(&set).await?;
            Ok(reply != Value::Nil)
        })
    }

    fn renew<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<bool, LockError>> {
        Box::pin(async move {
            let mut renew = RENEW.key(key(resource));
            Ok(self.0.run(&RENEW, renew.arg(owner).arg(milliseconds(ttl))).await?)
        })
    }

    fn release<'a>(
        &'a self,
        resource: &'a str,
        owner: &'a str,
    ) -> BoxFuture<'a, Result<Released, LockError>> {
        Box::pin(async move {
            let released: u8 = self.0.run(&RELEASE, RELEASE.key(key(resource)).arg(owner)).await?;
            Ok(match released {
                0 => Released::Free,
                1 => Released::NotHeld,
                _ => Released::HeldByOthers,
            })
        })
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &["RENEW", "WAIT"]
    }
}

fn key(resource: &str) -> String {
    format!("lock||{resource}")
}

fn milliseconds(ttl: Duration) -> u64 {
    whole_millis(ttl).max(1)
}
