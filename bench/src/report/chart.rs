//! Charts as SVG, which need no script and take their colours from the page.

use std::fmt::Write;

use super::escape::escape;

const WIDTH: f64 = 400.0;
const HEIGHT: f64 = 220.0;
const LEFT: f64 = 50.0;
const RIGHT: f64 = 10.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 24.0;
/// The number of colours that the page defines. Further lines are dashed.
pub const COLORS: usize = 6;

/// One axis of a chart.
pub struct ChartAxis {
    from: f64,
    to: f64,
    is_log: bool,
    ticks: Vec<(f64, String)>,
}

impl ChartAxis {
    /// A logarithmic axis of times in microseconds that covers all `values`. It is widened until it has at least
    /// two ticks.
    pub fn times(values: impl Iterator<Item = f64>) -> ChartAxis {
        let positive = values.filter(|value| *value > 0.0);
        let (mut from, mut to) =
            positive.fold((f64::MAX, 0.0_f64), |(from, to), value| (from.min(value), to.max(value)));
        // There is no positive value, so use a default range.
        if from > to {
            from = 100.0;
            to = 10_000.0;
        }
        from /= 1.2;
        to *= 1.2;
        loop {
            let steps: &[f64] = if to / from > 300.0 { &[1.0] } else { &[1.0, 2.0, 5.0] };
            let decades = from.log10().floor() as i32..=to.log10().ceil() as i32;
            let ticks = decades.flat_map(|decade| steps.iter().map(move |step| step * 10_f64.powi(decade)));
            let ticks = ticks.filter(|tick| (from..=to).contains(tick));
            let ticks: Vec<_> = ticks.map(|tick| (tick, time_tick_label(tick))).collect();
            if ticks.len() >= 2 {
                return ChartAxis { from, to, is_log: true, ticks };
            }
            from /= 1.3;
            to *= 1.3;
        }
    }

    /// A linear axis from 0 to slightly past `to`, with round ticks whose labels end in `unit`.
    pub fn numbers(to: f64, unit: &str) -> ChartAxis {
        let rough = (to / 4.0).max(1e-3);
        let decade = 10_f64.powf(rough.log10().floor());
        let step = [1.0, 2.0, 5.0, 10.0].map(|step| step * decade).into_iter().find(|step| *step >= rough);
        let step = step.expect("the last one is longer");
        let count = (to / step).floor() as u32;
        let ticks = (0..=count).map(|tick| {
            let value = f64::from(tick) * step;
            (value, format!("{}{unit}", super::table::number(value)))
        });
        ChartAxis { from: 0.0, to: to.max(1e-3) * 1.04, is_log: false, ticks: ticks.collect() }
    }

    /// A quantile axis that extends to the slowest of `count` requests. Positions come from [`quantile_position`].
    pub fn quantiles(count: u64) -> ChartAxis {
        let to = (count.max(10) as f64).log10();
        let names = ["50 %", "90 %", "99 %", "99.9 %", "99.99 %", "99.999 %", "99.9999 %"];
        let places = [quantile_position(0.5), 1.0, 2.0, 3.0, 4.0, 5.0, 6.0];
        let all = places.into_iter().zip(names.map(str::to_owned));
        // The last label needs space on its right.
        let ticks = all.filter(|(place, _)| *place <= to * 0.97).collect();
        ChartAxis { from: 0.0, to, is_log: false, ticks }
    }

    /// The relative position of a value on the axis, from 0 to 1.
    fn relative_position(&self, value: f64) -> f64 {
        let place = if self.is_log {
            (value.max(self.from) / self.from).ln() / (self.to / self.from).ln()
        } else {
            (value - self.from) / (self.to - self.from)
        };
        place.clamp(0.0, 1.0)
    }
}

/// The position of a quantile (0 to 1) on a [`ChartAxis::quantiles`] axis.
pub fn quantile_position(quantile: f64) -> f64 {
    -(1.0 - quantile).log10()
}

/// Formats a tick's time, which has one significant digit.
fn time_tick_label(microseconds: f64) -> String {
    match microseconds {
        ..0.999 => format!("{:.0} ns", microseconds * 1e3),
        ..999.0 => format!("{microseconds:.0} us"),
        ..999e3 => format!("{:.0} ms", microseconds / 1e3),
        _ => format!("{:.0} s", microseconds / 1e6),
    }
}

/// One line of a chart. Where a point is missing, the line has a gap.
pub type ChartLine = Vec<Option<(f64, f64)>>;

/// A range of the x axis, and the tooltip that it shows on hover.
pub type ChartTooltip = (f64, f64, String);

/// Draws a chart. `label` describes it for screen readers. `marks` are x positions that get a vertical line.
pub fn draw(
    label: &str,
    x: &ChartAxis,
    y: &ChartAxis,
    lines: &[ChartLine],
    hints: &[ChartTooltip],
    marks: &[f64],
) -> String {
    let across = |value| LEFT + x.relative_position(value) * (WIDTH - LEFT - RIGHT);
    let down = |value| HEIGHT - BOTTOM - y.relative_position(value) * (HEIGHT - TOP - BOTTOM);
    let mut svg =
        format!("<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{}\">", escape(label));
    let mut add = |text: std::fmt::Arguments<'_>| svg.write_fmt(text).expect("a string takes all");
    for (value, name) in &y.ticks {
        let at = down(*value);
        add(format_args!("<path class=\"grid\" d=\"M{LEFT} {at:.1}H{}\"/>", WIDTH - RIGHT));
        add(format_args!(
            "<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{name}</text>",
            LEFT - 5.0,
            at + 4.0
        ));
    }
    for (value, name) in &x.ticks {
        let (at, bottom) = (across(*value), HEIGHT - BOTTOM);
        add(format_args!("<path class=\"grid\" d=\"M{at:.1} {TOP}V{bottom}\"/>"));
        add(format_args!("<text x=\"{at:.1}\" y=\"{}\" text-anchor=\"middle\">{name}</text>", HEIGHT - 7.0));
    }
    for mark in marks {
        add(format_args!("<path class=\"mark\" d=\"M{:.1} {TOP}V{}\"/>", across(*mark), HEIGHT - BOTTOM));
    }
    for (number, line) in lines.iter().enumerate() {
        let mut path = String::new();
        let mut is_drawing = false;
        for point in line {
            let Some((x, y)) = point else {
                is_drawing = false;
                continue;
            };
            // A line of no length shows as a dot, so a point between two gaps can be seen.
            let step = if is_drawing { "L" } else { "M" };
            write!(path, "{step}{:.1} {:.1}", across(*x), down(*y)).expect("a string takes all");
            if !is_drawing {
                path.push_str("h0");
            }
            is_drawing = true;
        }
        add(format_args!("<path class=\"line {}\" d=\"{path}\"/>", color_classes(number)));
    }
    for (from, to, text) in hints {
        let (from, to) = (across(*from), across(*to));
        add(format_args!(
            "<rect class=\"hint\" x=\"{from:.1}\" y=\"{TOP}\" width=\"{:.1}\" height=\"{}\"><title>{}</title></rect>",
            to - from,
            HEIGHT - TOP - BOTTOM,
            escape(text)
        ));
    }
    svg + "</svg>"
}

/// The CSS classes of a line and of its legend entry.
pub fn color_classes(number: usize) -> String {
    let dashes = if number / COLORS % 2 == 1 { " dashed" } else { "" };
    format!("c{}{dashes}", number % COLORS)
}

/// The legend: the names of the lines in their colours.
pub fn legend(names: &[&str]) -> String {
    let mut html = "<p class=\"key\">".to_owned();
    for (number, name) in names.iter().enumerate() {
        write!(html, "<span class=\"{}\">{}</span> ", color_classes(number), escape(name))
            .expect("a string takes all");
    }
    html + "</p>"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_axis_has_marks() {
        let names = |axis: ChartAxis| axis.ticks.into_iter().map(|(_, name)| name).collect::<Vec<_>>();
        assert_eq!(
            names(ChartAxis::times([90.0, 3_000.0].into_iter())),
            ["100 us", "200 us", "500 us", "1 ms", "2 ms"]
        );
        assert!(names(ChartAxis::times([6_400.0, 6_500.0].into_iter())).len() >= 2);
        assert!(names(ChartAxis::times([0.0].into_iter())).len() >= 2);
        assert_eq!(names(ChartAxis::numbers(1_000.0, "")), ["0", "500", "1,000"]);
        assert_eq!(names(ChartAxis::numbers(10.0, " s")), ["0 s", "5 s", "10 s"]);
        assert_eq!(names(ChartAxis::numbers(0.0, "")), ["0"]);
        assert_eq!(names(ChartAxis::quantiles(2_000)), ["50 %", "90 %", "99 %", "99.9 %"]);
    }

    #[test]
    fn lines_have_gaps_and_texts_stay_texts() {
        let points = [0.0, 1.0, 3.0, 4.0].map(|at| Some((at, 10.0)));
        let line = vec![points[0], points[1], None, points[2], points[3]];
        let x = ChartAxis::numbers(4.0, "");
        let y = ChartAxis::times([1.0, 100.0].into_iter());
        let svg = draw("a<b", &x, &y, &[line], &[(0.0, 1.0, "<script>".to_owned())], &[2.0]);
        assert_eq!(svg.matches("class=\"mark\"").count(), 1);
        let path = svg.split("class=\"line c0\" d=\"").nth(1).and_then(|rest| rest.split('"').next());
        let path = path.expect("there is a line");
        assert_eq!((path.matches('M').count(), path.matches('L').count()), (2, 2), "{path}");
        assert!(svg.contains("a&lt;b") && svg.contains("&lt;script&gt;") && !svg.contains("<script"));
    }
}
