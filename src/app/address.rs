//! The addresses of a node: those on which it listens, and the one that it has advertised before.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;
use tokio::net::TcpListener;

use super::error::AppError;
use tetrarch_config::Config;
use tetrarch_consensus::membership::identity::Identity;
use tetrarch_consensus::membership::own_cluster::stored_address;
use tetrarch_runtime::Env;
use tetrarch_storage::log::Log;
use tetrarch_storage::state::State;

/// Listens at an address; returns the listener and the address that it has got.
pub(super) fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), AppError> {
    let failed = |source| AppError::Bind { address, source };
    let listener = bind_any_family(address, tetrarch_http::listen).map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

/// Binds `0.0.0.0` in place of `[::]` if the kernel has no IPv6, so that one setting means all addresses
/// on every machine.
fn bind_any_family<T>(
    address: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let lacks_family = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);
    match bind(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_family(&error) => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

/// Returns the address at which the cluster knows this node.
pub(super) async fn stored(
    config: &Config,
    identity: &Identity,
    log: &Log,
    state: &State,
    env: &Env,
) -> Result<String, AppError> {
    let (identity, log, state) = (identity.clone(), log.clone(), state.clone());
    let found = env.tasks.blocking(move || stored_address(&identity, &log, &state)).await?;
    let address = found.ok_or(AppError::NoAddress { listen: config.listen })?;
    let is_loopback = address.parse::<SocketAddr>().is_ok_and(|found| found.ip().is_loopback());
    if is_loopback || !address.ends_with(&format!(":{}", config.listen.port())) {
        tracing::warn!(
            address,
            listen = %config.listen,
            "the node advertises its stored address: set `advertise` if other machines do not reach it there"
        );
    } else {
        tracing::info!(address, "the node advertises its stored address");
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_addresses_are_those_of_ipv4_on_a_kernel_without_ipv6() {
        let bound = |address: &str, error_of_ipv6: Errno| {
            let bind = |at: SocketAddr| at.is_ipv4().then_some(at).ok_or(error_of_ipv6.into());
            bind_any_family(address.parse().unwrap(), bind).ok().map(|at| at.to_string())
        };
        assert_eq!(bound("[::]:7", Errno::AFNOSUPPORT).as_deref(), Some("0.0.0.0:7"));
        assert_eq!(bound("[::1]:7", Errno::AFNOSUPPORT), None);
        assert_eq!(bound("[::]:7", Errno::ADDRINUSE), None);
    }
}
