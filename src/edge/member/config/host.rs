//! Properties of the host that the configuration depends on.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};

use etchd_platform::os::memory;

/// The host's address, CPUs, memory and resolver.
pub struct HostFacts<'a> {
    /// The machine's address on the default route, if there is one.
    pub default_address: Option<IpAddr>,
    /// The number of cores that the cgroup and the CPU affinity of the process allow.
    pub cores: usize,
    /// The memory limit of the machine and the cgroup, in bytes.
    pub memory_bytes: u64,
    /// Finds the first address of a host name.
    pub resolve: HostResolver<'a>,
}

/// A function that returns the first address of a host name.
pub type HostResolver<'a> = &'a dyn Fn(&str) -> Option<IpAddr>;

impl HostFacts<'static> {
    /// Detects the properties of this machine.
    pub fn of_this_machine() -> HostFacts<'static> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        HostFacts {
            default_address: default_address(),
            cores,
            memory_bytes: memory::system_limit(),
            resolve: &first_address,
        }
    }
}

/// The source address on the default route, found by connecting a UDP socket to an address that is reserved for
/// documentation (RFC 5737). No packet is sent.
fn default_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect(("192.0.2.1", 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Resolves a host name and returns its first address, or `None` if the lookup fails.
pub fn first_address(name: &str) -> Option<IpAddr> {
    Some((name, 0).to_socket_addrs().ok()?.next()?.ip())
}
