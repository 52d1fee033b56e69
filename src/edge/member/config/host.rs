//! What the configuration has to know about the machine.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};

use etchd_platform::os::memory;

/// The facts about the machine that the configuration depends on.
pub struct Host<'a> {
    /// The machine's address on the default route, if there is one.
    pub default_address: Option<IpAddr>,
    /// The number of cores that the cgroup and the CPU affinity of the process allow.
    pub cores: usize,
    /// The bytes of memory that the machine and the cgroup allow.
    pub memory_bytes: u64,
    /// Finds the first address of a host name.
    pub resolve: Resolve<'a>,
}

/// A function that returns the first address of a host name.
pub type Resolve<'a> = &'a dyn Fn(&str) -> Option<IpAddr>;

impl Host<'static> {
    /// The facts about this machine.
    pub fn of_this_machine() -> Host<'static> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Host {
            default_address: default_address(),
            cores,
            memory_bytes: memory::system_limit(),
            resolve: &first_address,
        }
    }
}

/// The machine's address toward other networks. A datagram socket gets it when it is connected to an address
/// that is reserved for documentation (RFC 5737). Nothing is sent.
fn default_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect(("192.0.2.1", 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The first address of a host name.
pub fn first_address(name: &str) -> Option<IpAddr> {
    Some((name, 0).to_socket_addrs().ok()?.next()?.ip())
}
