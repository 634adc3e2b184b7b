//! Happy Eyeballs (RFC 8305): connects to the first of several addresses that answers, with staggered attempts.
//!
//! Families alternate, beginning with that of the first address. The next attempt starts after 250 ms, or at once when
//! one fails; the first connection wins and the other attempts are cancelled. So an address that drops packets costs a
//! quarter of a second and not the whole time of the call.

use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{Deadline, World, within};
use std::{future::Future, io, net::SocketAddr, time::Duration};

/// How long an attempt has before the next one begins (RFC 8305, section 5).
const STAGGER: Duration = Duration::from_millis(250);
/// The maximum number of addresses tried.
const ADDRESSES_MAX: usize = 16;

/// The first of `addresses` that `connect` connects to, and the connection.
pub(super) async fn connect_first<T, F: Future<Output = io::Result<T>>>(
    world: &dyn World,
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<(SocketAddr, T)> {
    // The usual case. A `FuturesUnordered` would queue the task once more after its first poll, which wakes another thread.
    if let [only] = addresses[..] {
        return Ok((only, connect(only).await?));
    }

    let mut rest = alternating(addresses).into_iter().take(ADDRESSES_MAX).peekable();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let mut attempts = FuturesUnordered::new();
    loop {
        if let Some(address) = rest.next() {
            let attempt = connect(address);
            attempts.push(async move { (address, attempt.await) });
        }

        let ended = match rest.peek() {
            None => attempts.next().await,
            Some(_) => {
                let next_begins = Deadline::after(world, STAGGER);
                match within(world, next_begins, attempts.next()).await {
                    Ok(ended) => ended,
                    Err(_) => continue,
                }
            }
        };
        match ended {
            Some((address, Ok(connected))) => return Ok((address, connected)),
            Some((_, Err(error))) => last_error = error,
            None => return Err(last_error),
        }
    }
}

/// The same addresses, with families alternating; within a family in the order they came.
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (first_family, second_family): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == first_is_v6);
    let mut first_family = first_family.into_iter();
    let mut second_family = second_family.into_iter();
    let mut mixed = Vec::new();
    loop {
        let pair = [first_family.next(), second_family.next()];
        if pair == [None, None] {
            return mixed;
        }
        mixed.extend(pair.into_iter().flatten());
    }
}

#[cfg(test)]
mod tests {
    use super::{alternating, connect_first};
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use parking_lot::Mutex;
    use std::{io, net::SocketAddr, time::Duration};

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn address_families_alternate() {
        let given = addresses(&["1.1.1.1:1", "1.1.1.2:1", "1.1.1.3:1", "[::1]:1", "[::2]:1"]);
        let expected = addresses(&["1.1.1.1:1", "[::1]:1", "1.1.1.2:1", "[::2]:1", "1.1.1.3:1"]);
        assert_eq!(alternating(given), expected);
        assert!(alternating(Vec::new()).is_empty());
    }

    /// A fake network: port 1 drops packets, port 2 refuses after 10 ms, port 3 takes 300 ms, 4 connects.
    async fn connect(world: &SimWorld, address: SocketAddr) -> io::Result<u16> {
        let (wait, result) = match address.port() {
            1 => return std::future::pending().await,
            2 => (10, Err(io::ErrorKind::ConnectionRefused.into())),
            3 => (300, Ok(3)),
            port => (1, Ok(port)),
        };
        world.sleep(Duration::from_millis(wait)).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_costs_the_stagger_and_a_refusing_one_does_not() {
        for (given, won, after_ms) in [
            (&["10.0.0.1:1", "10.0.0.2:4"][..], 4, 251),
            (&["10.0.0.1:2", "10.0.0.2:4"], 4, 11),
            (&["10.0.0.1:3", "10.0.0.2:1"], 3, 300),
            (&["10.0.0.1:1", "10.0.0.2:2", "[::1]:3"], 3, 550),
        ] {
            let world = SimWorld::new(1);
            let begun = Mutex::new(Vec::new());
            let dial = |address| {
                begun.lock().push(address);
                connect(&world, address)
            };
            let began = world.mono();
            let (address, port) = connect_first(&*world, addresses(given), dial).await.unwrap();
            assert_eq!((port, address.port()), (won, won));
            let took = world.mono().since(began).as_millis();
            assert!((after_ms..=after_ms + 2).contains(&took), "{given:?}: {took} ms");
        }

        let world = SimWorld::new(1);
        let refused =
            connect_first(&*world, addresses(&["1.1.1.1:2"]), |a| connect(&world, a)).await;
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let none = connect_first(&*world, Vec::new(), |a| connect(&world, a)).await;
        assert_eq!(none.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
