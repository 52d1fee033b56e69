//! The metrics about this process, from the kernel.

use std::fs;
use std::io;

use prometheus::proto::MetricType;

use super::{MetricFamilies, counter_value, number};
use etchd_platform::os::system;

/// The kernel's statistics for this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// The CPU time used.
    pub cpu_seconds: f64,
    /// The start of the process in Unix time.
    pub start_time_seconds: f64,
    /// The resident memory.
    pub resident_bytes: u64,
    /// The part of the resident memory that does not come from files.
    pub data_bytes: u64,
    /// The mapped memory.
    pub virtual_bytes: u64,
    /// The limit of mapped memory, or `None` if there is no limit.
    pub virtual_bytes_max: Option<u64>,
    /// The bytes received in the process's network namespace.
    pub received_bytes: u64,
    /// The bytes sent in that namespace.
    pub sent_bytes: u64,
    /// The number of open file descriptors.
    pub open_descriptors: u64,
    /// The limit of open file descriptors.
    pub descriptors_max: u64,
    /// The number of threads.
    pub threads: u64,
}

/// The ticks per second in `/proc`. It is the same on every Linux that etchd is built for.
const PROC_TICKS_PER_SECOND: f64 = 100.0;

impl ProcessStats {
    /// Reads the numbers from `/proc`.
    ///
    /// # Errors
    ///
    /// Returns the kernel's error, for example in a container without `/proc`. The metrics are then sent
    /// without these numbers.
    pub fn read() -> io::Result<ProcessStats> {
        let descriptors = fs::read_dir("/proc/self/fd")?.count();
        ProcessStats::parse(
            &fs::read_to_string("/proc/self/stat")?,
            &fs::read_to_string("/proc/self/status")?,
            // gVisor has no /proc/self/limits.
            system::descriptor_and_address_limits()?,
            // Some sandboxes do not have this file.
            &fs::read_to_string("/proc/self/net/netstat").unwrap_or_default(),
            &fs::read_to_string("/proc/stat")?,
            // One descriptor was open only for the counting.
            u64::try_from(descriptors.saturating_sub(1)).unwrap_or(u64::MAX),
        )
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "unexpected /proc format"))
    }

    /// The `/metrics` text during startup. It has only the process metrics, the release, a gauge saying that there is no leader, and
    /// a gauge for `is_repairing`.
    pub fn text_at_start(is_repairing: bool) -> String {
        let mut families = MetricFamilies::default();
        super::add_build_info(&mut families);
        super::add_has_leader(&mut families, false);
        super::add_repair_in_progress(&mut families, is_repairing);
        if let Ok(process) = ProcessStats::read() {
            add(&mut families, &process);
        }
        families.encode()
    }

    /// Parses the files that [`ProcessStats::read`] reads. `network` is `/proc/self/net/netstat`, and `machine` is
    /// `/proc/stat`. The field numbers of `stat` are those in proc_pid_stat(5).
    fn parse(
        stat: &str,
        status: &str,
        [descriptors_max, virtual_bytes_max]: [Option<u64>; 2],
        network: &str,
        machine: &str,
        open_descriptors: u64,
    ) -> Option<ProcessStats> {
        // The program name may contain spaces and parentheses. The field after its closing parenthesis is number
        // 3.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let line = |text: &str, name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next().map(str::to_owned)
        };
        // There is a line of names, followed by a line of their values.
        let mut extended = network.lines().filter_map(|line| line.strip_prefix("IpExt:"));
        let (names, values) = (extended.next().unwrap_or_default(), extended.next().unwrap_or_default());
        let octets = |name: &str| {
            let mut pairs = names.split_whitespace().zip(values.split_whitespace());
            pairs.find(|(of, _)| *of == name).and_then(|(_, value)| value.parse().ok()).unwrap_or_default()
        };
        let boot: f64 = line(machine, "btime ")?.parse().ok()?;
        Some(ProcessStats {
            cpu_seconds: (field(14)? + field(15)?) as f64 / PROC_TICKS_PER_SECOND,
            start_time_seconds: boot + field(22)? as f64 / PROC_TICKS_PER_SECOND,
            resident_bytes: line(status, "VmRSS:")?.parse::<u64>().ok()? * 1024,
            // Old kernels do not report this.
            data_bytes: line(status, "RssAnon:")
                .and_then(|data| data.parse::<u64>().ok())
                .unwrap_or_default()
                * 1024,
            virtual_bytes: field(23)?,
            open_descriptors,
            virtual_bytes_max,
            received_bytes: octets("InOctets"),
            sent_bytes: octets("OutOctets"),
            descriptors_max: descriptors_max.unwrap_or(u64::MAX),
            threads: field(20)?,
        })
    }
}

/// Adds the process's CPU, memory, network, file descriptor and thread metrics.
pub(super) fn add(families: &mut MetricFamilies, process: &ProcessStats) {
    families.add(
        "process_cpu_seconds_total",
        "CPU time used, in seconds.",
        MetricType::COUNTER,
        std::iter::once(counter_value(&[], process.cpu_seconds)),
    );
    families.gauge(
        "process_start_time_seconds",
        "Unix time at which the process started.",
        process.start_time_seconds,
    );
    families.gauge(
        "process_resident_memory_bytes",
        "Resident memory in bytes.",
        number(process.resident_bytes),
    );
    families.gauge("process_virtual_memory_bytes", "Virtual memory in bytes.", number(process.virtual_bytes));
    families.gauge(
        "process_virtual_memory_max_bytes",
        "Virtual memory limit in bytes.",
        number(process.virtual_bytes_max.unwrap_or(u64::MAX)),
    );
    let network = [
        (
            "process_network_receive_bytes_total",
            "Bytes received in the process's network namespace.",
            process.received_bytes,
        ),
        (
            "process_network_transmit_bytes_total",
            "Bytes sent in the process's network namespace.",
            process.sent_bytes,
        ),
    ];
    network.into_iter().for_each(|(name, help, bytes)| families.counter(name, help, bytes));
    families.gauge("process_open_fds", "Open file descriptors.", number(process.open_descriptors));
    families.gauge("process_max_fds", "File descriptor limit.", number(process.descriptors_max));
    families.gauge("os_fd_used", "Open file descriptors.", number(process.open_descriptors));
    families.gauge("os_fd_limit", "File descriptor limit.", number(process.descriptors_max));
    // Dashboards for etcd show these metrics. In etchd, threads take the place of goroutines.
    families.gauge("go_goroutines", "Number of threads.", number(process.threads));
    families.gauge("go_threads", "Number of threads.", number(process.threads));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_parsed() {
        let stat = "12 (a) b) S 1 12 12 0 -1 4194560 1000 0 0 0 150 50 0 0 20 0 7 0 200 4096000 300 0";
        let status = "Name:\tx\nVmRSS:\t    1000 kB\nRssAnon:\t    600 kB\n";
        let limits = [Some(20_000), None];
        let network = "TcpExt: A B\nTcpExt: 8 9\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 1 77 88\n";
        let process = ProcessStats::parse(stat, status, limits, network, "cpu 1\nbtime 1000\n", 9).unwrap();
        assert_eq!(
            process,
            ProcessStats {
                cpu_seconds: 2.0,
                start_time_seconds: 1002.0,
                resident_bytes: 1_024_000,
                data_bytes: 614_400,
                virtual_bytes: 4_096_000,
                virtual_bytes_max: None,
                received_bytes: 77,
                sent_bytes: 88,
                open_descriptors: 9,
                descriptors_max: 20_000,
                threads: 7,
            }
        );
        assert_eq!(ProcessStats::parse("12 (a) S", status, limits, network, "btime 1\n", 9), None);
        let own = ProcessStats::read().unwrap();
        assert!(own.resident_bytes > 0 && own.open_descriptors > 2 && own.start_time_seconds > 1e9);
    }
}
