//! The flags that limit allowed origins and hosts, and a client's concurrent streams.

use super::options::{ConfigNotice, FlagOptions};
use etchd_clients::front::{Allowlist, HttpAccessPolicy};
use etchd_consensus::cluster::urls;
use etchd_stdx::limits::http2::STREAMS_ADVERTISED_MAX;

/// Reads `--cors` and `--host-whitelist`. As in etcd, an empty `--host-whitelist=` allows no host at all,
/// while an empty value in a configuration file stands for the default.
pub(super) fn http_access_policy(options: &FlagOptions) -> HttpAccessPolicy {
    let (origins, hosts) = (options.text("cors"), options.text("host-whitelist"));
    let origins = match &*origins {
        "" | "*" => Allowlist::All,
        // The list was validated when the flag was parsed.
        list => Allowlist::These(
            urls::parse_list(list).unwrap_or_default().iter().map(|url| url.as_str().to_owned()).collect(),
        ),
    };
    let is_default = hosts.is_empty() && options.is_from_file();
    let hosts = if is_default || hosts.split(',').any(|host| host == "*") {
        Allowlist::All
    } else {
        Allowlist::These(hosts.split(',').map(str::to_owned).collect())
    };
    HttpAccessPolicy { origins, hosts }
}

/// Reads `--max-concurrent-streams`.
pub(super) fn concurrent_streams_max(options: &FlagOptions, notices: &mut Vec<ConfigNotice>) -> u32 {
    let wanted = u32::try_from(options.uint("max-concurrent-streams")).unwrap_or(u32::MAX);
    // The default means unlimited.
    if wanted != u32::MAX && wanted > STREAMS_ADVERTISED_MAX {
        notices.push(ConfigNotice::Adjusted(format!(
            "--max-concurrent-streams is {wanted}, but each connection is limited to \
             {STREAMS_ADVERTISED_MAX} concurrent streams; clients queue additional requests"
        )));
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::super::options::{ConfigFiles, RequestedCommand, parse};
    use super::*;

    fn options(argument: &str, file: &str) -> Result<Box<FlagOptions>, String> {
        let files = ConfigFiles { read: &|_| Ok(file.as_bytes().to_vec()), exists: &|_| true };
        match parse(&[argument.to_owned()], &[], &files) {
            Ok(RequestedCommand::Serve(options, _)) => Ok(options),
            other => Err(format!("{other:?}")),
        }
    }

    fn read(argument: &str, file: &str) -> Result<HttpAccessPolicy, String> {
        options(argument, file).map(|options| http_access_policy(&options))
    }

    #[test]
    fn more_streams_than_there_can_be_are_noted() {
        for (number, notices) in [("1", 0), ("1048576", 0), ("1048577", 1), ("4294967295", 0)] {
            let options = options(&format!("--max-concurrent-streams={number}"), "").expect("is valid");
            let mut reported = Vec::new();
            assert_eq!(concurrent_streams_max(&options, &mut reported).to_string(), number);
            assert_eq!(reported.len(), notices, "{reported:?}");
        }
    }

    #[test]
    fn flags_and_files_are_read_as_etcd_reads_them() {
        let these = |texts: &[&str]| Allowlist::These(texts.iter().map(|text| (*text).to_owned()).collect());
        let origins = |argument| read(argument, "").map(|access| access.origins);
        let hosts = |argument| read(argument, "").map(|access| access.hosts);
        assert_eq!(origins("--cors=*"), Ok(Allowlist::All));
        assert_eq!(
            origins("--cors=https://b.example:443, http://a.example:80"),
            Ok(these(&["http://a.example:80", "https://b.example:443"]))
        );
        assert!(origins("--cors=a.example").is_err_and(|text| text.contains("URL scheme must be")));
        assert_eq!(hosts("--host-whitelist="), Ok(these(&[""])), "nobody is let in");
        assert_eq!(hosts("--host-whitelist=a,b"), Ok(these(&["a", "b"])));
        assert_eq!(hosts("--host-whitelist=a,*"), Ok(Allowlist::All));
        assert_eq!(read("--config-file=f", "host-whitelist: ''\ncors: ''"), Ok(HttpAccessPolicy::default()));
        assert_eq!(
            read("--config-file=f", "host-whitelist: a").map(|access| access.hosts),
            Ok(these(&["a"]))
        );
    }
}
