//! An SVG bar chart of the headline gains, for light and dark themes.

use super::page::headlines;
use super::published::Gain;
use super::result::{RowResult, SuiteResults};
use crate::report::escape::escape;

const WIDTH: f64 = 640.0;
const MARGIN: f64 = 16.0;
/// The space for the label to the right of the longest bar.
const NUMBER_WIDTH: f64 = 170.0;
const LINE: f64 = 19.0;
/// The chart has its own background, because a page may be dark while the browser's theme is light.
const STYLE: &str = "text{font:13px system-ui,sans-serif;fill:#1c2024}.title{font-size:15px;font-weight:600}\
    .page{fill:#fff}.c0{fill:#8b949e}.c1{fill:#1f6fd0}.c2{fill:#c2570c}.c3{fill:#1a7f4e}\
    @media(prefers-color-scheme:dark){text{fill:#e6e9ec}.page{fill:#14171a}\
    .c1{fill:#6cabff}.c2{fill:#ff9d5c}.c3{fill:#56cf91}}";

/// Draws a bar for each server in each headline row. The first server's bar has length 1.
pub fn picture(results: &SuiteResults) -> String {
    let (figures, servers) = (headlines(results), &results.servers);
    let gains = |figure: &RowResult| -> Vec<(usize, Gain)> {
        (0..servers.len()).filter_map(|server| Some((server, Gain::of(figure, server)?))).collect()
    };
    let longest =
        figures.iter().flat_map(|one| gains(one)).fold(1.0, |most, (_, gain)| gain.quotient.max(most));
    let title = escape(&format!("Gain over {} (higher is better)", servers[0].name));
    let mut body = format!("<text class=\"title\" x=\"{MARGIN}\" y=\"28\">{title}</text>\n");
    let mut y = 38.0;
    for figure in figures {
        y += LINE;
        let (failed, meaning) =
            (figure.error.as_ref().map_or("", |_| "Failed: "), figure.meaning.replace('`', ""));
        body += &format!("<text x=\"{MARGIN}\" y=\"{y}\">{failed}{}</text>\n", escape(&meaning));
        y += 5.0;
        for (server, gain) in gains(figure) {
            let width = gain.quotient / longest * (WIDTH - 2.0 * MARGIN - NUMBER_WIDTH);
            let color = if server == 0 { 0 } else { 1 + (server - 1) % 3 };
            let times = if server == 0 { "1".to_owned() } else { gain.text(false) };
            body += &format!(
                "<rect class=\"c{color}\" x=\"{MARGIN}\" y=\"{y}\" width=\"{width:.1}\" height=\"12\" rx=\"2\"/>\
                 <text x=\"{:.1}\" y=\"{}\">{times} {}</text>\n",
                MARGIN + width + 6.0,
                y + 10.5,
                escape(&servers[server].name)
            );
            y += 15.0;
        }
    }
    let height = y + MARGIN;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" viewBox=\"0 0 {WIDTH} {height}\" \
         role=\"img\" aria-label=\"{title}\">\n<style>{STYLE}</style>\n\
         <rect class=\"page\" width=\"{WIDTH}\" height=\"{height}\" rx=\"6\"/>\n{body}</svg>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_as_long_as_the_gains_and_names_stay_text() {
        let svg = picture(&crate::suite::page::tests::results());
        let bars = svg.lines().filter(|line| line.starts_with("<rect class=\"c"));
        let widths: Vec<&str> =
            bars.filter_map(|bar| bar.split("width=\"").nth(1)?.split('"').next()).collect();
        assert_eq!(widths, ["146.0", "438.0", "146.0", "292.0"]);
        assert!(svg.contains(">about 3 &lt;b&gt;|<") && !svg.contains("<b>"), "{svg}");
    }
}
