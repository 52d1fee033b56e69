//! The resource usage of server processes that run on this machine.
//!
//! Always true: all members of the cluster count, including those that receive no requests. Other machines are
//! never queried.
//! Not here: the tool's own usage (`threads`).

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, UdpSocket};

use crate::control::{ClientCredentials, ServerEndpoint};
use crate::metrics;

/// The `LISTEN` state in `/proc/net/tcp`.
const LISTENS: &str = "0A";
/// The metric that counts WAL fsyncs.
const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count ";

/// One process's usage since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct ProcessUsage {
    cpu_seconds: f64,
    memory_bytes: u64,
    /// `None` if this user may not read it.
    written_bytes: Option<u64>,
    /// `None` if the server does not report it.
    syncs: Option<u64>,
}

/// The usage of all processes at one moment, by PID.
#[derive(Clone, Debug, Default)]
pub struct UsageSample(BTreeMap<u32, ProcessUsage>);

/// The processes' usage between two samples.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct UsageDelta {
    /// The number of processes.
    pub processes: usize,
    /// Seconds of CPU time.
    pub cpu_seconds: f64,
    /// Resident memory at the second sample.
    pub memory_bytes: u64,
    /// Bytes that were written to disks.
    pub written_bytes: Option<u64>,
    /// WAL fsyncs.
    pub syncs: Option<u64>,
}

impl UsageSample {
    /// Samples the members' processes and metrics.
    pub fn take(members: &MemberProcesses, access: &ClientCredentials) -> UsageSample {
        let sample = members.0.iter().filter_map(|(pid, endpoint)| {
            let used = process_usage(*pid)?;
            Some((*pid, ProcessUsage { syncs: fetch_sync_count(endpoint, access), ..used }))
        });
        UsageSample(sample.collect())
    }

    /// Samples processes without fetching their metrics.
    pub fn of(pids: &[u32]) -> UsageSample {
        UsageSample(pids.iter().filter_map(|pid| Some((*pid, process_usage(*pid)?))).collect())
    }

    /// The total resident memory of the sampled processes.
    pub fn memory_bytes(&self) -> u64 {
        self.0.values().map(|used| used.memory_bytes).sum()
    }

    /// The usage since an earlier sample; `None` if there is no process. A process that started in between counts
    /// in full, and one that exited is omitted.
    pub fn since(&self, earlier: &UsageSample) -> Option<UsageDelta> {
        let mut all = UsageDelta { written_bytes: Some(0), syncs: Some(0), ..UsageDelta::default() };
        for (pid, now) in &self.0 {
            let before = earlier.0.get(pid).copied().unwrap_or_default();
            let more = |now: Option<u64>, before: Option<u64>| Some(now?.saturating_sub(before.unwrap_or(0)));
            all.processes += 1;
            all.cpu_seconds += now.cpu_seconds - before.cpu_seconds;
            all.memory_bytes += now.memory_bytes;
            let written = more(now.written_bytes, before.written_bytes);
            all.written_bytes = all.written_bytes.zip(written).map(|(all, more)| all + more);
            all.syncs = all.syncs.zip(more(now.syncs, before.syncs)).map(|(all, more)| all + more);
        }
        (all.processes > 0).then_some(all)
    }
}

/// True if `address` belongs to this machine. Tests that by binding a UDP socket, without sending anything.
fn is_local(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Parses an address of `/proc/net/tcp` or `tcp6`, which print it as 32-bit words in host byte order.
fn listener_address(text: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = text.split_once(':')?;
    let word =
        |nth: usize| Some(u32::from_str_radix(words.get(8 * nth..8 * nth + 8)?, 16).ok()?.to_ne_bytes());
    let ip = match words.len() {
        8 => IpAddr::from(word(0)?),
        _ => {
            IpAddr::from(<[u8; 16]>::try_from([word(0)?, word(1)?, word(2)?, word(3)?].as_flattened()).ok()?)
        }
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

/// The local processes that listen on the endpoints, by PID.
#[derive(Clone, Debug, Default)]
pub struct MemberProcesses(BTreeMap<u32, ServerEndpoint>);

impl MemberProcesses {
    /// Searches all processes visible to this user for listeners on the local endpoints. This can take
    /// a second on a busy machine.
    pub fn find(endpoints: &[ServerEndpoint]) -> MemberProcesses {
        let mut sockets = HashMap::new();
        for file in ["/proc/net/tcp", "/proc/net/tcp6"] {
            let text = std::fs::read_to_string(file).unwrap_or_default();
            for fields in text.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>()) {
                let [_, local, _, LISTENS, _, _, _, _, _, inode, ..] = fields[..] else { continue };
                let Some((ip, port)) = listener_address(local) else { continue };
                let mut here = endpoints.iter().filter(|one| {
                    let wanted = one.address.ip().to_canonical();
                    one.address.port() == port
                        && (ip == wanted || ip.is_unspecified() || wanted.is_unspecified())
                });
                if let Some(endpoint) = here.find(|one| is_local(one.address.ip())) {
                    sockets.insert(format!("socket:[{inode}]"), endpoint);
                }
            }
        }
        let mut members = BTreeMap::new();
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        for pid in processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()) {
            let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            let mut targets = files.filter_map(|file| std::fs::read_link(file.path()).ok());
            if let Some(endpoint) = targets.find_map(|target| sockets.get(target.to_str()?)) {
                members.insert(pid, (*endpoint).clone());
            }
        }
        MemberProcesses(members)
    }

    /// The processes' total resident memory; `None` if any has exited.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.0.keys().map(|pid| Some(process_usage(*pid)?.memory_bytes).filter(|bytes| *bytes > 0)).sum()
    }

    /// True if `pid` is a member's process.
    pub fn contains(&self, pid: u32) -> bool {
        self.0.contains_key(&pid)
    }

    /// The number of processes.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The processes' command lines, with passwords redacted. Omits those that this user may not read.
    pub fn commands(&self) -> Vec<String> {
        let lines = self.0.keys().filter_map(|pid| std::fs::read(format!("/proc/{pid}/cmdline")).ok());
        lines.map(|line| without_passwords(String::from_utf8_lossy(&line).split_terminator('\0'))).collect()
    }
}

/// Joins the words of a command, and redacts password flags because results get shared.
fn without_passwords<'a>(words: impl Iterator<Item = &'a str>) -> String {
    let mut is_secret = false;
    let shown = words.map(|word| {
        let (flag, value) = word.split_once('=').map_or((word, None), |(flag, value)| (flag, Some(value)));
        let names_one = flag.starts_with('-') && flag.contains("password");
        match std::mem::replace(&mut is_secret, names_one && value.is_none()) {
            true => "...".to_owned(),
            false if names_one && value.is_some() => format!("{flag}=..."),
            false => word.to_owned(),
        }
    });
    shown.collect::<Vec<_>>().join(" ")
}

/// Reads a process's usage from `/proc`, without `syncs`; `None` if it has exited.
fn process_usage(pid: u32) -> Option<ProcessUsage> {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/{pid}/{name}")).ok();
    Some(ProcessUsage {
        cpu_seconds: crate::system::process_cpu_seconds(pid)?,
        memory_bytes: number_after(&read("status")?, "VmRSS:")? * 1_024,
        written_bytes: read("io").and_then(|text| number_after(&text, "\nwrite_bytes:")),
        syncs: None,
    })
}

/// Parses the integer that follows the first occurrence of `name` in `text`.
pub fn number_after(text: &str, name: &str) -> Option<u64> {
    text.split_once(name)?.1.split_whitespace().next()?.parse().ok()
}

/// The WAL fsync count from a server's metrics.
fn fetch_sync_count(endpoint: &ServerEndpoint, access: &ClientCredentials) -> Option<u64> {
    number_after(&metrics::read(endpoint, access).ok()?, &format!("\n{SYNCS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_behind_an_endpoint() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it has one");
        let endpoint =
            ServerEndpoint { authority: address.to_string(), address, is_secure: true, source: None };
        let pids =
            || MemberProcesses::find(std::slice::from_ref(&endpoint)).0.into_keys().collect::<Vec<_>>();
        assert_eq!(pids(), [std::process::id()]);
        let other = ServerEndpoint { address: ([127, 0, 0, 2], address.port()).into(), ..endpoint.clone() };
        assert_eq!(MemberProcesses::find(&[other]).count(), 0, "it listens on another address");
        let own = process_usage(std::process::id()).expect("it is there");
        assert!(own.cpu_seconds > 0.0 && own.memory_bytes > 1 << 20 && own.written_bytes.is_some());
        drop(listener);
        assert!(pids().is_empty());
    }

    #[test]
    fn passwords_are_not_shown() {
        let words = ["etcd", "--discovery-password", "a", "--name=m", "-discovery-password=b", "--debug"];
        let shown = "etcd --discovery-password ... --name=m -discovery-password=... --debug";
        assert_eq!(without_passwords(words.into_iter()), shown);
    }

    #[test]
    fn differences_add_up() {
        let used = |cpu_seconds, written_bytes, syncs| ProcessUsage {
            cpu_seconds,
            memory_bytes: 10,
            written_bytes,
            syncs,
        };
        let earlier = UsageSample([(1, used(1.0, Some(100), Some(5))), (2, used(9.0, Some(9), None))].into());
        let later =
            UsageSample([(1, used(1.5, Some(300), Some(9))), (3, used(0.5, Some(50), Some(1)))].into());
        let difference = later.since(&earlier).expect("there are processes");
        let expected = UsageDelta {
            processes: 2,
            cpu_seconds: 1.0,
            memory_bytes: 20,
            written_bytes: Some(250),
            syncs: Some(5),
        };
        assert_eq!(difference, expected);
        assert_eq!(UsageSample::default().since(&earlier), None);
    }
}
