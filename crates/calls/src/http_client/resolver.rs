//! The system's resolver, with the last known addresses for when the name server does not answer (RFC 8767).

use outrigger_kernel::{BoxFuture, Deadline, World, within};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::oneshot;

/// How long a lookup may take before the last known addresses are used.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);
/// The most names that are remembered.
const NAMES_MAX: usize = 4_096;

struct Known {
    addresses: Vec<IpAddr>,
    /// Alive while a lookup that is late still runs. Each occupies a thread, so no other begins meanwhile.
    late: Weak<()>,
}

fn names() -> MutexGuard<'static, BTreeMap<String, Known>> {
    static NAMES: Mutex<BTreeMap<String, Known>> = Mutex::new(BTreeMap::new());
    NAMES.lock()
}

/// The addresses of `host`, which is a name or an address.
///
/// # Errors
/// If the name does not exist, or has never been resolved and cannot be now.
pub fn resolve<'a>(
    host: &'a str,
    port: u16,
    world: &'a dyn World,
) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move {
        if let Ok(address) = host.parse() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let name = (host.to_owned(), 0);
        let lookup = async { Ok(tokio::net::lookup_host(name).await?.map(|at| at.ip()).collect()) };
        let addresses = fresh_or_known(host, lookup, world).await?;
        Ok(addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect())
    })
}

async fn fresh_or_known(
    name: &str,
    lookup: impl Future<Output = io::Result<Vec<IpAddr>>> + Send + 'static,
    world: &dyn World,
) -> io::Result<Vec<IpAddr>> {
    let known = match names().get(name) {
        Some(known) if known.late.strong_count() > 0 => return Ok(known.addresses.clone()),
        known => known.map(|known| known.addresses.clone()),
    };
    let (sender, answer) = oneshot::channel();
    let running = Arc::new(());
    let owned = name.to_owned();
    let late = Arc::downgrade(&running);

    // A task, so that an answer is remembered even if it comes late.
    let looking = async move {
        drop(sender.send(remember(owned, lookup.await)));
        drop(running);
    };
    drop(world.spawn("name lookup", Box::pin(looking)));

    let Some(known) = known else { return answer.await.map_err(io::Error::other)? };
    if let Ok(Ok(answer)) = within(world, Deadline::after(world, LOOKUP_TIMEOUT), answer).await {
        return answer;
    }
    if let Some(entry) = names().get_mut(name) {
        entry.late = late;
    }
    Ok(known)
}

/// Records the `answer` for `name`; a temporary failure becomes the last known addresses.
fn remember(name: String, answer: io::Result<Vec<IpAddr>>) -> io::Result<Vec<IpAddr>> {
    let mut names = names();
    match &answer {
        Ok(addresses) if names.len() < NAMES_MAX || names.contains_key(&name) => {
            names.insert(name, Known { addresses: addresses.clone(), late: Weak::new() });
        }
        Ok(_) => {}
        Err(error) if is_temporary(error) => {
            return names.get(&name).map(|known| known.addresses.clone()).map_or(answer, Ok);
        }
        Err(_) => drop(names.remove(&name)),
    }
    answer
}

/// Whether `error` is `EAI_AGAIN`, of which only the text of the C library is left.
fn is_temporary(error: &io::Error) -> bool {
    let text = error.to_string().to_lowercase();
    text.contains("temporary failure") || text.contains("try again")
}

#[cfg(test)]
mod tests {
    use super::{LOOKUP_TIMEOUT, fresh_or_known};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{io, net::IpAddr, time::Duration};

    #[tokio::test(start_paused = true)]
    async fn known_addresses_outlast_a_name_server_that_is_unavailable_but_not_their_name() {
        let world = SimWorld::new(1);
        let ask = async |seconds, answer: Result<u8, &'static str>| {
            let began = world.mono();
            let delay = world.sleep(Duration::from_secs(seconds));
            let lookup = async move {
                delay.await;
                answer.map(|last| vec![IpAddr::from([10, 0, 0, last])]).map_err(io::Error::other)
            };
            let found = fresh_or_known("node-1.test", lookup, &*world).await;
            (found.ok().map(|all| all[0].to_string()), world.mono().since(began))
        };

        let one = Some("10.0.0.1".to_owned());
        let two = Some("10.0.0.2".to_owned());
        assert_eq!(ask(3, Ok(1)).await.0, one);
        assert_eq!(ask(0, Err("Temporary failure in name resolution")).await.0, one);
        assert_eq!(ask(10, Ok(2)).await, (one.clone(), LOOKUP_TIMEOUT));
        assert_eq!(ask(10, Ok(3)).await, (one, Duration::ZERO));

        world.sleep(Duration::from_secs(10)).await;
        assert_eq!(ask(1, Err("Name or service not known")).await.0, two);
        world.sleep(Duration::from_secs(1)).await;
        assert_eq!(ask(0, Err("Try again")).await.0, None);
    }
}
