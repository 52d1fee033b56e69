//! Parses the parts of `/etc/resolv.conf` (see resolv.conf(5)) that are needed to query name servers.

use std::time::Duration;

/// The number of name servers that are used from the file, as in every resolver.
const SERVERS_MAX: usize = 3;
/// The maximum length of a name, without a trailing dot (RFC 1035, section 2.3.4).
const NAME_CHARACTERS_MAX: usize = 253;

/// The resolver settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolverSettings {
    /// The addresses of the name servers. There is at least one.
    pub servers: Vec<String>,
    /// The timeout for one query to one server.
    pub timeout: Duration,
    /// How often the list of servers is tried.
    pub attempts: u32,
    /// True if queries always use TCP.
    pub uses_tcp: bool,
    /// Domains that are appended to relative names.
    search: Vec<String>,
    /// `ndots`: a name with at least this many dots is first tried without a search domain.
    dots: usize,
}

impl ResolverSettings {
    /// Parses the text of `resolv.conf`. Missing and invalid settings get their defaults, as in Go.
    pub fn read(text: &str) -> ResolverSettings {
        let mut settings = ResolverSettings {
            servers: Vec::new(),
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_tcp: false,
            search: Vec::new(),
            dots: 1,
        };
        for line in text.lines().filter(|line| !line.starts_with(['#', ';'])) {
            let mut words = line.split_whitespace();
            match (words.next(), words.clone().next()) {
                (Some("nameserver"), Some(address)) if settings.servers.len() < SERVERS_MAX => {
                    settings.servers.push(address.to_owned());
                }
                (Some("domain"), Some(domain)) => settings.search = vec![domain.to_owned()],
                (Some("search"), _) => {
                    settings.search = words.filter(|word| *word != ".").map(str::to_owned).collect();
                }
                (Some("options"), _) => words.for_each(|option| settings.apply_option(option)),
                _ => {}
            }
        }
        if settings.servers.is_empty() {
            settings.servers = vec!["127.0.0.1".to_owned(), "::1".to_owned()];
        }
        settings
    }

    /// Applies one word of an `options` line. Numbers are clamped to the limits in resolv.conf(5).
    fn apply_option(&mut self, option: &str) {
        let (name, number) = option.split_once(':').unwrap_or((option, ""));
        let number = number.parse::<u32>().unwrap_or_default();
        match name {
            "ndots" => self.dots = number.min(15) as usize,
            "timeout" => self.timeout = Duration::from_secs(u64::from(number.clamp(1, 30))),
            "attempts" => self.attempts = number.clamp(1, 5),
            "use-vc" | "usevc" | "tcp" => self.uses_tcp = true,
            _ => {}
        }
    }

    /// The fully qualified candidates for `name`, in the order in which they are tried.
    pub fn names(&self, name: &str) -> Vec<String> {
        let whole = name.trim_end_matches('.');
        if whole != name {
            return vec![whole.to_owned()];
        }
        let mut names: Vec<String> =
            self.search.iter().map(|domain| format!("{name}.{}", domain.trim_end_matches('.'))).collect();
        let is_whole = name.matches('.').count() >= self.dots;
        names.insert(if is_whole { 0 } else { names.len() }, name.to_owned());
        names.retain(|name| name.len() <= NAME_CHARACTERS_MAX);
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_everything() {
        let text = "# nameserver 1.1.1.1\nnameserver 10.0.0.1\n nameserver 10.0.0.2 # x\nnameserver\nnameserver fe80::1%eth0\n\
                    nameserver 10.0.0.4\ndomain gone.test\nsearch a.test b.test. .\n\
                    options ndots:5 timeout:2 attempts:0 edns0 use-vc";
        let settings = ResolverSettings::read(text);
        assert_eq!(settings.servers, ["10.0.0.1", "10.0.0.2", "fe80::1%eth0"]);
        assert_eq!((settings.timeout, settings.attempts), (Duration::from_secs(2), 1));
        assert!(settings.uses_tcp);
        assert_eq!(settings.names("x.y"), ["x.y.a.test", "x.y.b.test", "x.y"]);
        assert_eq!(
            settings.names("a.b.c.d.e.f"),
            ["a.b.c.d.e.f", "a.b.c.d.e.f.a.test", "a.b.c.d.e.f.b.test"]
        );
        assert_eq!(settings.names("x."), ["x"]);
    }

    #[test]
    fn no_file() {
        let settings = ResolverSettings::read("");
        assert_eq!(settings.servers, ["127.0.0.1", "::1"]);
        assert_eq!((settings.timeout, settings.attempts), (Duration::from_secs(5), 2));
        assert_eq!((settings.names("x.y"), settings.uses_tcp), (vec!["x.y".to_owned()], false));
        assert_eq!(settings.names(&"x.".repeat(130)[..259]), [""; 0]);
    }
}
