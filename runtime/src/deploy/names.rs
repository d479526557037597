//! Host names in `addresses`. They may not resolve for a while, and may resolve to another address later.
//!
//! A [`Deployment`] holds only socket addresses. For a name, that is the address which it had when the file was read,
//! or a placeholder if it had none. This module remembers the name behind each such address. Lookups run on their own
//! threads, so that a name server that is down blocks no event loop.
//!
//! - A failed lookup keeps the last address. A name that never resolved makes only its own nodes unreachable, and they
//!   start only with `node --listen`.
//! - All addresses of a name are dialled. If it has both families, its nodes listen on all interfaces with TLS, and
//!   otherwise on IPv4.
//! - If a name resolves to loopback, its nodes listen on all interfaces with `tls` or `insecure`. That does not apply
//!   to `localhost`, or to a file with several loopback addresses.
//! - `member add` and `member move` record an IP address, not the name.

use super::Deployment;
use anabranch_core::data::StableHasher;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The least time between two lookups of a name.
const FRESH: Duration = Duration::from_secs(1);
/// How long a starting process waits for lookups.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The upper half of placeholders: the discard prefix of RFC 6666.
const UNRESOLVED: u128 = 0x0100 << 112;

static HOSTS: Mutex<BTreeMap<String, Arc<Host>>> = Mutex::new(BTreeMap::new());
/// By deployment file.
static NAMES: Mutex<BTreeMap<Option<PathBuf>, Names>> = Mutex::new(BTreeMap::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Host {
    name: String,
    lookup: Mutex<Lookup>,
    ended: Condvar,
}

#[derive(Default)]
struct Lookup {
    /// The last addresses that the name had, with port 0. A failed lookup keeps them. IPv4 comes first, because the
    /// system's order differs between hosts.
    found: Vec<SocketAddr>,
    began: Option<Instant>,
    is_pending: bool,
    ended: Option<Instant>,
}

impl Host {
    fn named(name: &str) -> Arc<Host> {
        let new = || Arc::new(Host { name: name.into(), lookup: Mutex::default(), ended: Condvar::new() });
        lock(&HOSTS).entry(name.into()).or_insert_with(new).clone()
    }

    /// The last known address. Starts a lookup, unless there has just been one.
    fn last(self: &Arc<Host>) -> Option<SocketAddr> {
        let mut lookup = lock(&self.lookup);
        if !lookup.is_pending && lookup.ended.is_none_or(|at| at.elapsed() >= FRESH) {
            let host = self.clone();
            let thread = std::thread::Builder::new().name("resolver".into()).spawn(move || {
                let mut found = Vec::from_iter((&*host.name, 0).to_socket_addrs().into_iter().flatten());
                found.sort_by_key(SocketAddr::is_ipv6);
                let mut lookup = lock(&host.lookup);
                if !found.is_empty() {
                    lookup.found = found;
                }
                (lookup.is_pending, lookup.ended) = (false, Some(Instant::now()));
                host.ended.notify_all();
            });
            (lookup.is_pending, lookup.began) = (thread.is_ok(), Some(Instant::now()));
        }
        lookup.found.first().copied()
    }

    /// Waits for the pending lookup, until [`TIMEOUT`] after it began.
    fn awaited(&self) -> Option<SocketAddr> {
        let lookup = lock(&self.lookup);
        let left = lookup.began.map_or(Duration::ZERO, |began| TIMEOUT.saturating_sub(began.elapsed()));
        let waited = self.ended.wait_timeout_while(lookup, left, |lookup| lookup.is_pending);
        waited.unwrap_or_else(PoisonError::into_inner).0.found.first().copied()
    }

    /// Whether `ip`, which the name resolves to, only says that this machine has that name. Debian maps a host's own
    /// name to 127.0.1.1. Several loopback addresses among `all` stand for several hosts instead.
    fn is_this_machine(&self, ip: IpAddr, all: &[SocketAddr]) -> bool {
        ip.is_loopback()
            && !self.name.trim_end_matches('.').split('.').any(|label| label.ends_with("localhost"))
            && all.iter().all(|other| other.ip() == ip || !other.ip().is_loopback())
    }
}

fn with_port(mut address: SocketAddr, port: u16) -> SocketAddr {
    address.set_port(port);
    address
}

fn is_placeholder(address: SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V6(ip) if ip.to_bits() >> 64 == UNRESOLVED >> 64)
}

fn unspecified(is_ipv4: bool, port: u16) -> SocketAddr {
    SocketAddr::new(if is_ipv4 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }, port)
}

/// This machine's address on the route to `other`. No packet is sent.
fn source_for(other: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind(unspecified(other.is_ipv4(), 0))?;
    socket.connect(other)?;
    Ok(socket.local_addr()?.ip())
}

/// The host name and the port of `text`, unless it has an IP address or is malformed.
fn split(text: &str) -> Option<(&str, u16)> {
    let (name, port) = text.rsplit_once(':')?;
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        && name.contains(|c: char| c.is_ascii_alphabetic());
    Some((name, port.parse().ok().filter(|_| is_name)?))
}

/// Resolves all addresses of a deployment file concurrently, and remembers their names. Malformed ones are left out.
pub(super) fn resolve<'t>(file: &Path, texts: &[&'t str]) -> BTreeMap<&'t str, SocketAddr> {
    let (mut resolved, mut named) = (BTreeMap::new(), Vec::new());
    for &text in texts {
        match split(text).map(|(name, port)| (Host::named(name), port)) {
            Some((host, port)) => {
                host.last();
                named.push((text, host, port));
            }
            None => {
                resolved.extend(text.to_socket_addrs().ok().and_then(|mut all| Some((text, all.next()?))))
            }
        }
    }
    for (text, host, port) in &named {
        let hash = u128::from(StableHasher::of_text(0, &host.name));
        let placeholder =
            (*port != 0).then(|| SocketAddr::new(Ipv6Addr::from_bits(UNRESOLVED | hash).into(), 0));
        resolved.extend(host.awaited().or(placeholder).map(|found| (*text, with_port(found, *port))));
    }
    let all = Vec::from_iter(resolved.values().copied());
    let mut remote = all.iter().filter(|address| !address.ip().is_loopback() && !is_placeholder(**address));
    let own = remote.find_map(|address| source_for(*address).ok()).filter(|_| !named.is_empty());
    let mut names = Names::default();
    for (text, host, _) in named {
        let Some(address) = resolved.get_mut(text) else { continue };
        // Nodes tell their addresses to clients, and compare them after a move.
        own.filter(|_| host.is_this_machine(address.ip(), &all))
            .into_iter()
            .for_each(|ip| address.set_ip(ip));
        names.hosts.insert(*address, host);
    }
    names.keep(Some(file));
    resolved
}

/// The host names behind a deployment's addresses.
#[derive(Clone, Default)]
pub(crate) struct Names {
    hosts: BTreeMap<SocketAddr, Arc<Host>>,
    /// How often each has been dialled.
    attempts: BTreeMap<SocketAddr, usize>,
}

impl Names {
    pub fn of(deployment: &Deployment) -> Names {
        lock(&NAMES).get(&deployment.file).cloned().unwrap_or_default()
    }

    /// Adds to the names of a file, since deployments from its earlier contents may still be in use.
    fn keep(self, file: Option<&Path>) {
        if !self.hosts.is_empty() {
            lock(&NAMES).entry(file.map(PathBuf::from)).or_default().hosts.extend(self.hosts);
        }
    }

    /// The names as text, for another process.
    pub fn export(&self) -> Vec<(SocketAddr, String)> {
        self.hosts.iter().map(|(address, host)| (*address, host.name.clone())).collect()
    }

    /// Makes exported names those of the deployments without a file.
    pub fn import(names: &[(SocketAddr, String)]) {
        let hosts = names.iter().map(|(address, name)| (*address, Host::named(name))).collect();
        Names { hosts, ..Names::default() }.keep(None);
    }

    /// Where to connect in order to reach `address`. It does not block: the lookup that it starts serves a later
    /// attempt.
    pub(crate) fn locate(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let Some(host) = self.hosts.get(&address) else { return Ok(address) };
        match host.last() {
            Some(found)
                if found.ip().is_loopback() && !is_placeholder(address) && !address.ip().is_loopback() =>
            {
                Ok(address)
            }
            Some(found) => Ok(with_port(found, address.port())),
            None if is_placeholder(address) => Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("the name `{}` does not resolve", host.name),
            )),
            None => Ok(address),
        }
    }

    /// Like [`Names::locate`], followed by the other addresses of the name.
    pub fn all(&self, address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
        let first = self.locate(address)?;
        let found = self.hosts.get(&address).map(|host| lock(&host.lookup).found.clone()).unwrap_or_default();
        Ok([first]
            .into_iter()
            .chain(found.into_iter().skip(1).map(|other| with_port(other, address.port())))
            .collect())
    }

    /// Where to dial. Successive attempts take the addresses of a name in turn.
    pub fn next(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        let (all, attempts) = (self.all(address)?, self.attempts.entry(address).or_default());
        *attempts += 1;
        Ok(all[(*attempts - 1) % all.len()])
    }

    /// An address for messages: as it was written, if it has a host name.
    pub fn show(&self, address: SocketAddr) -> String {
        self.hosts
            .get(&address)
            .map_or(address.to_string(), |host| format!("{}:{}", host.name, address.port()))
    }
}

impl Deployment {
    /// The host names in `addresses` that did not resolve when the file was read. Their nodes count as unreachable
    /// until they do.
    pub fn unresolved_hosts(&self) -> Vec<String> {
        let (names, all) = (Names::of(self), self.roles.iter().flat_map(|role| &role.addresses));
        let hosts =
            all.filter(|address| is_placeholder(**address)).filter_map(|address| names.hosts.get(address));
        std::collections::BTreeSet::from_iter(hosts.map(|host| host.name.clone())).into_iter().collect()
    }

    /// A node's address as it is written in the deployment file.
    pub fn written_address(&self, address: SocketAddr) -> String {
        Names::of(self).show(address)
    }

    /// Where a server beside the nodes listens for `HOST:PORT`: on all interfaces, if the host name resolves to
    /// loopback only here. Returns `None` if it does not resolve.
    pub fn server_address(&self, text: &str) -> Option<SocketAddr> {
        let (found, all) = (text.to_socket_addrs().ok()?.next()?, self.addresses().unwrap_or_default());
        let is_own = split(text).is_some_and(|(name, _)| Host::named(name).is_this_machine(found.ip(), &all));
        let has_other_hosts = all.iter().any(|address| !address.ip().is_loopback());
        Some(if is_own && has_other_hosts { unspecified(found.is_ipv4(), found.port()) } else { found })
    }

    /// Where the node with this address listens: on all interfaces, if its host name resolves to loopback only here,
    /// or has addresses of both families and TLS protects it.
    pub(crate) fn listen_address(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let (names, all) = (Names::of(self), self.addresses().unwrap_or_default());
        let Some(host) = names.hosts.get(&address).filter(|_| address.port() != 0) else {
            return Ok(address);
        };
        host.last();
        let is_protected = self.tls.is_some() || self.insecure;
        match host.awaited() {
            Some(found) if is_protected && host.is_this_machine(found.ip(), &all) => {
                let is_ipv4 = all.iter().all(|other| other.is_ipv4() || is_placeholder(*other));
                Ok(unspecified(is_ipv4, address.port()))
            }
            Some(found)
                if self.tls.is_some()
                    && !found.ip().is_loopback()
                    && lock(&host.lookup).found.iter().any(|other| other.is_ipv4() != found.is_ipv4()) =>
            {
                Ok(unspecified(false, address.port()))
            }
            // Without TLS, only the address that was checked may be used.
            _ if !is_protected => Ok(address),
            _ => names.locate(address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sole_loopback_address_of_a_real_name_means_this_machine() {
        let means = |name: &str, all: &[&str]| {
            let all = Vec::from_iter(all.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 7000)));
            Host::named(name).is_this_machine(all[0].ip(), &all)
        };
        assert!(means("host1", &["127.0.1.1", "10.0.0.2"]) && means("host1", &["127.0.1.1", "127.0.1.1"]));
        assert!(!means("host1", &["127.0.0.2", "127.0.0.3"]) && !means("host1", &["10.0.0.1"]));
        assert!(!means("localhost", &["127.0.0.1", "10.0.0.2"]) && !means("a.localhost", &["127.0.0.1"]));
    }

    #[test]
    fn malformed_addresses_are_no_names() {
        assert_eq!(split("db-1.example:7000"), Some(("db-1.example", 7000)));
        for text in ["db", "db:", ":7000", "db:70000", "10.0.0.300:7000", "d b:7000", "[::1]:7000"] {
            assert_eq!(split(text), None, "{text}");
        }
    }
}
