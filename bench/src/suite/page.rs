//! The result of the suite in Markdown.

use super::measure::rates::{LONG_TIMES, large_keys};
use super::published::{Gain, value};
use super::result::{Figure, Results};
use crate::report::table::{number, time};

/// The rows that a short table and the picture show.
const HEADLINES: [&str; 15] = [
    "cluster-open-put-p50",
    "cluster-open-put-p99",
    "cluster-open-get-p50",
    "open-put-p50",
    "compactions-p999",
    "failover",
    "silent-failover",
    "open-put-cpu",
    "go-put-cpu",
    "large-put-cpu",
    "put-random-cpu",
    "cluster-put-rate",
    "list-cpu",
    "start-time",
    "memory-started",
];
/// The lines of a document between which the short table stands.
const MARKS: [&str; 2] = ["<!-- etchd-bench: begin -->", "<!-- etchd-bench: end -->"];

/// The rows of a short table that were measured.
pub fn headlines(results: &Results) -> Vec<&Figure> {
    let find = |name: &&str| results.figures.iter().find(|one| one.row.name == *name && one.error.is_none());
    HEADLINES.iter().filter_map(find).collect()
}

/// Makes a text that Markdown shows as it is, also in a table.
fn escape(text: &str) -> String {
    let mut plain = String::new();
    for one in text.chars() {
        if "\\`*_[]<>|&~$#".contains(one) {
            plain.push('\\');
        }
        plain.push(if one.is_control() { ' ' } else { one });
    }
    plain
}

fn line(cells: impl IntoIterator<Item = String>) -> String {
    format!("| {} |\n", cells.into_iter().collect::<Vec<_>>().join(" | "))
}

/// A table of figures. A full one has the names of the rows, and the bounds of the gains.
fn table(results: &Results, figures: &[&Figure], is_full: bool) -> String {
    let (count, names) = (results.servers.len(), results.servers.iter().map(|server| escape(&server.name)));
    let mut heads: Vec<String> = is_full.then(|| "row".to_owned()).into_iter().collect();
    heads.push("figure".to_owned());
    let has_floor = figures.iter().any(|figure| !figure.floor.is_empty());
    heads.extend(names.clone().chain(has_floor.then(|| "floor".to_owned())));
    heads.extend(names.skip(1).map(|name| format!("gain of {name}")));
    let mut text = line(heads.clone()) + &"|---".repeat(heads.len()) + "|\n";
    for figure in figures {
        let mut cells: Vec<String> = is_full.then(|| format!("`{}`", figure.row.name)).into_iter().collect();
        cells.push(match &figure.error {
            None => figure.meaning.clone(),
            Some(why) => format!("{}. **Failed:** {}", figure.meaning, escape(why)),
        });
        let rounds = (0..count).map(|server| figure.values.get(server).map_or(&[][..], Vec::as_slice));
        let rounds = rounds.chain(has_floor.then_some(&figure.floor[..]));
        cells.extend(rounds.map(|rounds| value(figure.row.unit, rounds)));
        let gains = (1..count).map(|server| Gain::of(figure, server));
        cells.extend(gains.map(|gain| gain.map_or("-".to_owned(), |gain| gain.text(is_full))));
        text += &line(cells);
    }
    text
}

/// The whole page. `picture` is the address of the picture, if there is one.
pub fn page(results: &Results, picture: Option<&str>) -> String {
    let Results { machine, servers, rounds, keys, seconds, threads, figures, .. } = results;
    let first = escape(&servers[0].name);
    let mut text = format!(
        "# Figures\n\n`etchd-bench suite` wrote this page on {}. A gain says how many times better a server is than {first}.\n\
         The true gain lies between the bounds in brackets with a probability of 95 %. `noise` marks a difference that the\n\
         rounds can't tell from none. The floor is a bare server that only receives, writes durably and answers.\n",
        machine.date
    );
    if let Some(picture) = picture {
        let address: String = picture
            .bytes()
            .map(|byte| match byte {
                b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'.' | b'-' | b'/' => char::from(byte).to_string(),
                _ => format!("%{byte:02X}"),
            })
            .collect();
        text += &format!("\n![The main gains, as bars]({address})\n");
    }
    for group in figures.chunk_by(|one, next| one.group == next.group) {
        text += &format!(
            "\n## {}\n\n{}",
            group[0].group,
            table(results, &group.iter().collect::<Vec<_>>(), true)
        );
    }
    text += "\n## Servers and machine\n\n| server | command | version |\n|---|---|---|\n";
    for server in servers {
        text += &line([&server.name, &server.command, &server.version].map(|cell| escape(cell)));
    }
    text + &format!(
        "\n{} processors ({}), {:.0} GiB of memory, Linux {}. Other programs used {:.0} % of the processors right before the run.\n\
         A write of 4 KiB with its sync took {} at p50 and {} at p99. The tool and all members share this machine.\n\n\
         ## Method\n\n\
         - Each group of rows begins with new servers. Beside their addresses they get `--log-level=error` and a quota of 8 GiB.\n\
         - The servers take turns for {rounds} rounds, and a value is the median of the rounds, with two digits. A gain is the\n  \
           quotient of the values shown, and its bounds come from the rounds' ratios. A gain without bounds was measured once.\n  \
           `about` marks such a gain, and one whose bounds are more than a factor of two apart. From 2 on it is cut to one digit.\n\
         - A load with a rate is an open loop over 4 connections, whose latencies count from the moment at which a request was due.\n  \
           It lasts {} s. Beside compactions it lasts {} s, puts {} keys, and meets three compactions, which the floor does not have.\n\
         - The floor writes with `O_DIRECT` and `O_DSYNC`. With three members it also waits for one of two followers.\n\
         - For the rows on round trips, relays between the members make a round trip take 20 ms. A silent leader got SIGSTOP.\n\
         - Other loads are closed loops of 64 connections with 16 requests each. Counts and pages come 4 at a time, and lists one at a\n  \
           time. Threads of the tool: {threads}. In a cluster the loads go to the leader.\n\
         - A closed loop lasts {seconds} s. Loads that change a large store are the same for all servers: {} puts, or twice as many keys\n  \
           in transactions.\n\
         - Keys look like `/registry/pods/ns123/pod-00001234` and come in scattered order. Values have 256 random bytes.\n\
         - CPU is that of all threads of all members, in user space and in the kernel. It counts from the first request until the\n  \
           server is at rest again, so work that a server puts off is a part of it.\n\
         - Memory is resident memory above that of the empty server. A start ends with the first answer to a linearizable read,\n  \
           and finds its files in the page cache.\n\
         - A value with `x` is a multiple of the same figure without the other work.\n\
         - Every answer is checked, and every write has to make one revision. A load with a failed request gives no value,\n  \
           but a transaction that the server makes after its timeout counts.\n",
        machine.processors,
        escape(&machine.processor),
        machine.memory_gib,
        escape(&machine.kernel),
        machine.busy * 100.0,
        time(machine.sync_us[0]).replace(" us", " µs"),
        time(machine.sync_us[1]).replace(" us", " µs"),
        number(2.0 * seconds),
        number(f64::from(LONG_TIMES) * seconds),
        number(large_keys(*keys) as f64),
        number((keys / 5) as f64),
    )
}

/// Splits a document at its two marks, and leaves out what is between them.
///
/// # Errors
/// The marks are not there.
pub fn around_marks(document: &str) -> Result<(&str, &str), String> {
    let parts =
        document.split_once(MARKS[0]).and_then(|(head, rest)| Some((head, rest.split_once(MARKS[1])?.1)));
    parts.ok_or_else(|| format!("the lines `{}` and `{}` are missing", MARKS[0], MARKS[1]))
}

/// Puts the short table between the marks of a document.
///
/// # Errors
/// The marks are not there.
pub fn with_headlines(document: &str, results: &Results) -> Result<String, String> {
    let (head, tail) = around_marks(document)?;
    Ok(format!("{head}{}\n\n{}\n{}{tail}", MARKS[0], table(results, &headlines(results), false), MARKS[1]))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::suite::result::Server;
    use crate::suite::result::tests::figure;

    pub fn results() -> Results {
        let server = |name: &str| Server { name: name.into(), command: "x".into(), version: "1".into() };
        let failed = Figure { error: Some("a|b\n# c".into()), ..figure("put-new-cpu", &[]) };
        let figures = vec![figure("files", &[&[6.0], &[3.0]]), figure("list-cpu", &[&[9.0], &[3.0]]), failed];
        let (machine, servers) = (Default::default(), vec![server("a"), server("<b>|")]);
        Results {
            machine,
            servers,
            rounds: 1,
            keys: 1_000,
            seconds: 1.0,
            threads: 1,
            interrupted: false,
            figures,
        }
    }

    #[test]
    fn only_what_is_between_the_marks_changes() {
        let new = with_headlines(&format!("head\n{}\nold\n{}\ntail", MARKS[0], MARKS[1]), &results());
        let table = "| figure | a | \\<b\\>\\| | gain of \\<b\\>\\| |\n|---|---|---|---|\n\
                     | CPU of a listed key, {keys} at once | 9 µs | 3 µs | about 3 |\n";
        assert_eq!(new, Ok(format!("head\n{}\n\n{table}\n{}\ntail", MARKS[0], MARKS[1])));
        assert!(with_headlines(MARKS[0], &results()).is_err());
    }

    #[test]
    fn a_failure_is_told_as_text() {
        let page = page(&results(), Some("a b).svg"));
        assert!(page.contains("| `files` | files a key | 6 B | 3 B | about 2 |"), "{page}");
        assert!(
            page.contains("**Failed:** a\\|b \\# c | - | - | - |") && page.contains("(a%20b%29.svg)"),
            "{page}"
        );
    }
}
