//! Line charts, as SVG.

use std::fmt::Write;

/// A line chart.
pub struct Chart {
    /// The label of the horizontal axis.
    pub x: String,
    /// The label of the vertical axis.
    pub y: String,
    /// Names of the lines, and their points from left to right.
    pub lines: Vec<(String, Vec<(f64, f64)>)>,
}

const COLOURS: [&str; 4] = ["#0969da", "#cf222e", "#57606a", "#1a7f37"];
/// The size of a chart's plot area, and of its margins.
const SIZE: (f64, f64) = (330.0, 200.0);
const AROUND: (f64, f64) = (70.0, 50.0);

/// The tick marks of an axis from 0 to at least `most`: up to five steps of 1, 2 or 5 times a power of ten.
pub(crate) fn marks(most: f64) -> Vec<f64> {
    let unit = 10_f64.powf((most / 5.0).log10().floor());
    let step = [1.0, 2.0, 5.0, 10.0].map(|n| n * unit).into_iter().find(|step| step * 5.0 >= most);
    let step = step.unwrap_or(10.0 * unit);
    (0..=(most / step - 1e-9).ceil() as u32).map(|mark| f64::from(mark) * step).collect()
}

/// Formats a tick mark without floating-point noise or trailing zeros.
pub(crate) fn number(value: f64) -> String {
    let text = format!("{value:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

/// Renders charts side by side, as SVG.
pub fn to_svg(charts: &[Chart]) -> String {
    let width = charts.len() as f64 * (SIZE.0 + AROUND.0) + 20.0;
    let height = SIZE.1 + 2.0 * AROUND.1;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\">\n\
         <style>text {{ font: 11px Helvetica, Arial, sans-serif; fill: #57606a }} .title {{ font-weight: bold; fill: #1b1f24 }} \
         line {{ stroke: #d0d7de }} polyline {{ fill: none; stroke-width: 2 }} .end {{ text-anchor: end }} .middle {{ text-anchor: middle }}</style>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
    );
    for (i, chart) in charts.iter().enumerate() {
        let (left, bottom) = (i as f64 * (SIZE.0 + AROUND.0) + AROUND.0 - 10.0, AROUND.1 + SIZE.1);
        let right = left + SIZE.0;
        let points = || chart.lines.iter().flat_map(|(_, points)| points);
        let most = |axis: fn(&(f64, f64)) -> f64| marks(points().map(axis).fold(f64::MIN_POSITIVE, f64::max));
        let (across, up) = (most(|point| point.0), most(|point| point.1));
        let share = |value: f64, marks: &[f64]| value / marks[marks.len() - 1];
        let x = |value: f64| left + SIZE.0 * share(value, &across);
        let y = |value: f64| bottom - SIZE.1 * share(value, &up);
        let mut put = |line: String| _ = writeln!(svg, "{line}");
        put(format!("<text class=\"title\" x=\"{left}\" y=\"16\">{}</text>", chart.y));
        for mark in &up {
            let (at, text) = (y(*mark), number(*mark));
            put(format!("<line x1=\"{left}\" x2=\"{right}\" y1=\"{at:.1}\" y2=\"{at:.1}\"/>"));
            put(format!("<text class=\"end\" x=\"{}\" y=\"{:.1}\">{text}</text>", left - 6.0, at + 4.0));
        }
        for mark in &across {
            let text = number(*mark);
            put(format!(
                "<text class=\"middle\" x=\"{:.1}\" y=\"{}\">{text}</text>",
                x(*mark),
                bottom + 16.0
            ));
        }
        let middle = (left + right) / 2.0;
        put(format!("<text class=\"middle\" x=\"{middle}\" y=\"{}\">{}</text>", bottom + 34.0, chart.x));
        let mut name_at = left;
        for ((name, points), colour) in chart.lines.iter().zip(COLOURS.iter().cycle()) {
            let points: Vec<String> =
                points.iter().map(|point| format!("{:.1},{:.1}", x(point.0), y(point.1))).collect();
            put(format!("<polyline points=\"{}\" stroke=\"{colour}\"/>", points.join(" ")));
            put(format!("<text x=\"{name_at}\" y=\"34\" style=\"fill: {colour}\">{name}</text>"));
            name_at += 6.0 * name.len() as f64 + 16.0;
        }
    }
    svg + "</svg>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_end_at_a_mark() {
        for (most, expected) in
            [(3.7, "0 1 2 3 4"), (100.0, "0 20 40 60 80 100"), (0.11, "0 0.05 0.1 0.15"), (11.0, "0 5 10 15")]
        {
            let all: Vec<String> = marks(most).into_iter().map(number).collect();
            assert_eq!(all.join(" "), expected);
        }
    }

    #[test]
    fn a_line_goes_through_its_points() {
        let lines = vec![("one".into(), vec![(0.0, 0.0), (5.0, 10.0)])];
        let svg = to_svg(&[Chart { x: "load".into(), y: "ms".into(), lines }]);
        assert!(svg.contains("<polyline points=\"60.0,250.0 390.0,50.0\""), "{svg}");
    }
}
