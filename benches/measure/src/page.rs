//! Reports as one HTML file with inline SVG. All texts are escaped; in running text, backticks mark code.

use anabranch_core::escape_xml;
use std::fmt::Write;

/// The colour of text.
pub const INK: &str = "#1f2328";
/// The colour of axes and secondary text.
pub const GREY: &str = "#656d76";
/// The colour of data.
pub const BLUE: &str = "#0969da";
/// The colour of highlights.
pub const RED: &str = "#cf222e";
const GRID: &str = "#d8dee4";
const LINES: [&str; 6] = [BLUE, RED, "#1a7f37", "#8250df", "#9a6700", GREY];
const PLOT_HEIGHT: f64 = 346.0;
/// The width of the labels left of a plot.
const AXIS_LABELS: f64 = 56.0;

const STYLE: &str = "body{font:16px/1.5 system-ui,sans-serif;color:#1f2328;max-width:62rem;margin:2rem auto;padding:0 1rem}\
h2{margin-top:2.2rem;border-bottom:1px solid #d8dee4}code,pre{font:.88em ui-monospace,monospace;background:#f6f8fa}\
code{padding:.1em .3em}h1 code{background:none;padding:0}pre{padding:1em;white-space:pre-wrap}figure{margin:1rem 0;overflow-x:auto}\
svg{max-width:100%;height:auto}table{border-collapse:collapse}th,td{padding:.3em .7em;border-bottom:1px solid #d8dee4;text-align:left}";

fn marked_up(text: &str) -> String {
    let part = |(i, part): (usize, &str)| {
        if i % 2 == 1 { format!("<code>{}</code>", escape_xml(part)) } else { escape_xml(part) }
    };
    text.split('`').enumerate().map(part).collect()
}

/// A page that is written from top to bottom.
#[derive(Debug)]
pub struct Page(String);

impl Page {
    /// A page with its main heading.
    pub fn new(title: &str) -> Page {
        Page(format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
             <title>{}</title>\n<style>{STYLE}</style>\n<h1>{}</h1>\n",
            escape_xml(&title.replace('`', "")),
            marked_up(title)
        ))
    }

    fn element(&mut self, tag: &str, html: &str) {
        let _ = writeln!(self.0, "<{tag}>{html}</{tag}>");
    }

    /// Begins a section.
    pub fn heading(&mut self, text: &str) {
        self.element("h2", &marked_up(text));
    }

    /// Adds a paragraph.
    pub fn paragraph(&mut self, text: &str) {
        self.element("p", &marked_up(text));
    }

    /// Adds text that keeps its layout.
    pub fn preformatted(&mut self, text: &str) {
        self.element("pre", &escape_xml(text));
    }

    /// Adds a list, unless it has no items.
    pub fn list(&mut self, is_numbered: bool, items: impl IntoIterator<Item = String>) {
        let items: String = items.into_iter().map(|item| format!("<li>{}</li>", marked_up(&item))).collect();
        if !items.is_empty() {
            self.element(if is_numbered { "ol" } else { "ul" }, &items);
        }
    }

    /// Adds a table.
    pub fn table(&mut self, columns: &[&str], rows: &[Vec<String>]) {
        let cell = |tag: &str, text: &str| format!("<{tag}>{}</{tag}>", marked_up(text));
        let head: String = columns.iter().map(|column| cell("th", column)).collect();
        let rows = rows.iter().map(|row| row.iter().map(|text| cell("td", text)).collect::<String>());
        let rows: String = std::iter::once(head).chain(rows).map(|row| format!("<tr>{row}</tr>")).collect();
        self.element("figure", &format!("<table>{rows}</table>"));
    }

    /// Adds the result of [`Svg::finish`].
    pub fn picture(&mut self, svg: &str) {
        self.element("figure", svg);
    }

    /// The whole file.
    pub fn html(self) -> String {
        self.0 + "</html>\n"
    }
}

/// A picture. It uses no style sheet and no ids, so several can share a page.
#[derive(Debug)]
pub struct Svg(String);

impl Svg {
    /// An empty picture.
    pub fn new(width: f64, height: f64) -> Svg {
        Svg(format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width:.0}\" height=\"{height:.0}\" viewBox=\"0 0 {width:.0} {height:.0}\" \
             font-family=\"Helvetica, Arial, sans-serif\" font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
        ))
    }

    /// Writes a title at the top left.
    pub fn title(&mut self, text: &str) {
        let _ = writeln!(
            self.0,
            "<text x=\"8\" y=\"20\" font-size=\"14\" font-weight=\"bold\" fill=\"{INK}\">{}</text>",
            escape_xml(text)
        );
    }

    /// Writes a text whose `anchor` is `start`, `middle` or `end`.
    pub fn text(&mut self, (x, y): (f64, f64), anchor: &str, colour: &str, text: &str) {
        let _ = writeln!(
            self.0,
            "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" fill=\"{colour}\">{}</text>",
            escape_xml(text)
        );
    }

    /// Draws a line.
    pub fn line(&mut self, from: (f64, f64), to: (f64, f64), colour: &str, width: f64) {
        let path = format!("M{:.1} {:.1}L{:.1} {:.1}", from.0, from.1, to.0, to.1);
        let _ = writeln!(
            self.0,
            "<path d=\"{path}\" stroke=\"{colour}\" stroke-width=\"{width}\" stroke-linecap=\"round\"/>"
        );
    }

    /// Draws a horizontal arrow.
    pub fn arrow(&mut self, from: f64, to: f64, y: f64, colour: &str) {
        let back = 8.0_f64.copysign(from - to);
        self.line((from, y), (to + back, y), colour, 1.4);
        let _ = writeln!(self.0, "<path d=\"M{to:.1} {y:.1}l{back} -3.5v7z\" fill=\"{colour}\"/>");
    }

    /// Draws a box for a text.
    pub fn frame(&mut self, at: (f64, f64), size: (f64, f64), colour: &str, is_marked: bool) {
        let (fill, width) = if is_marked { ("#ffebe9", 2) } else { ("#f6f8fa", 1) };
        self.rectangle(
            at,
            size,
            &format!("rx=\"6\" fill=\"{fill}\" stroke=\"{colour}\" stroke-width=\"{width}\""),
        );
    }

    fn rectangle(&mut self, (x, y): (f64, f64), (width, height): (f64, f64), style: &str) {
        let _ = writeln!(
            self.0,
            "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" {style}/>"
        );
    }

    fn dot(&mut self, (x, y): (f64, f64), colour: &str) {
        let _ = writeln!(self.0, "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\" fill=\"{colour}\"/>");
    }

    /// The picture's text.
    pub fn finish(self) -> String {
        self.0 + "</svg>\n"
    }
}

/// A series of a chart.
#[derive(Clone, Debug)]
pub struct Line {
    /// Its name in the legend.
    pub name: String,
    /// In the order in which they are joined.
    pub points: Vec<Point>,
    /// Whether it is drawn as a line, or else as dots.
    pub is_joined: bool,
}

/// A point of a [`Line`].
#[derive(Clone, Copy, Debug)]
pub struct Point {
    /// On the horizontal axis.
    pub x: f64,
    /// On the vertical axis.
    pub y: f64,
    /// The lowest and highest `y` that were seen.
    pub range: Option<(f64, f64)>,
}

/// The tick marks of an axis from 0 to at least `max`: up to five steps of 1, 2 or 5 times a power of ten.
fn ticks(max: f64) -> Vec<f64> {
    let unit = 10_f64.powf((max / 5.0).log10().floor());
    let step = [1.0, 2.0, 5.0, 10.0].map(|n| n * unit).into_iter().find(|step| step * 5.0 >= max);
    let step = step.unwrap_or(10.0 * unit);
    (0..=(max / step - 1e-9).ceil() as u32).map(|tick| f64::from(tick) * step).collect()
}

/// Formats a tick mark without floating-point noise or trailing zeros.
fn number(value: f64) -> String {
    let text = format!("{value:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

/// A chart whose axes begin at zero. The title says what the vertical axis shows.
pub fn lines(title: &str, horizontal: &str, lines: &[Line]) -> String {
    plot(title, horizontal, lines, 644.0)
}

/// The width of a series' entry in the legend.
fn legend_width(line: &Line) -> f64 {
    6.2 * line.name.chars().count() as f64 + 40.0
}

fn plot(title: &str, horizontal: &str, lines: &[Line], width: f64) -> String {
    let (left, right, top, bottom) = (AXIS_LABELS, width - 24.0, 58.0, PLOT_HEIGHT - 46.0);
    let points = || lines.iter().flat_map(|line| &line.points);
    let x_ticks = ticks(points().map(|point| point.x).fold(1e-9, f64::max));
    let y_ticks =
        ticks(points().map(|point| point.range.map_or(point.y, |(_, high)| high)).fold(1e-9, f64::max));
    let x = |value: f64| left + (right - left) * value / x_ticks[x_ticks.len() - 1];
    let y = |value: f64| bottom - (bottom - top) * value / y_ticks[y_ticks.len() - 1];
    let mut svg = Svg::new(width, PLOT_HEIGHT);
    svg.title(title);
    for tick in &y_ticks {
        svg.line((left, y(*tick)), (right, y(*tick)), GRID, 1.0);
        svg.text((left - 8.0, y(*tick) + 4.0), "end", GREY, &number(*tick));
    }
    x_ticks.iter().for_each(|tick| svg.text((x(*tick), bottom + 18.0), "middle", GREY, &number(*tick)));
    svg.text(((left + right) / 2.0, bottom + 38.0), "middle", GREY, horizontal);
    let mut legend = left;
    for (line, colour) in lines.iter().zip(LINES.iter().cycle()) {
        match line.is_joined && line.points.len() > 1 {
            true => svg.line((legend, 38.0), (legend + 14.0, 38.0), colour, 2.0),
            false => svg.dot((legend + 7.0, 38.0), colour),
        }
        svg.text((legend + 20.0, 42.0), "start", INK, &line.name);
        legend += legend_width(line);
        for (i, point) in line.points.iter().enumerate() {
            point
                .range
                .iter()
                .for_each(|(low, high)| svg.line((x(point.x), y(*low)), (x(point.x), y(*high)), colour, 1.4));
            if line.is_joined && line.points.len() > 1 {
                let before = line.points[i.saturating_sub(1)];
                svg.line((x(before.x), y(before.y)), (x(point.x), y(point.y)), colour, 2.0);
            } else {
                svg.dot((x(point.x), y(point.y)), colour);
            }
        }
    }
    svg.finish()
}

/// A line chart.
pub struct Chart {
    /// The label of the horizontal axis.
    pub x: String,
    /// The label of the vertical axis.
    pub y: String,
    /// Names of the lines, and their points from left to right.
    pub lines: Vec<(String, Vec<(f64, f64)>)>,
}

/// Draws charts side by side, in one picture.
pub fn to_svg(charts: &[Chart]) -> String {
    let (mut plots, mut left) = (String::new(), 0.0);
    for chart in charts {
        let lines = Vec::from_iter(chart.lines.iter().map(|(name, points)| Line {
            name: name.clone(),
            points: points.iter().map(|&(x, y)| Point { x, y, range: None }).collect(),
            is_joined: true,
        }));
        let width = (AXIS_LABELS + lines.iter().map(legend_width).sum::<f64>()).max(420.0);
        let svg = plot(&chart.y, &chart.x, &lines, width);
        let _ = writeln!(plots, "<g transform=\"translate({left:.0})\">\n{svg}</g>");
        left += width;
    }
    Svg(Svg::new(left, PLOT_HEIGHT).0 + &plots).finish()
}

/// A bar of a chart.
#[derive(Clone, Debug)]
pub struct Bar {
    /// Its label.
    pub name: String,
    /// Its length.
    pub value: f64,
    /// Whether it is highlighted.
    pub is_marked: bool,
}

/// Named groups of horizontal bars on one scale.
pub fn bars(groups: &[(String, Vec<Bar>)], unit: &str) -> String {
    const ROW: f64 = 24.0;
    let all = || groups.iter().flat_map(|(_, bars)| bars);
    let left = 6.6 * all().map(|bar| bar.name.chars().count()).max().unwrap_or(0) as f64 + 36.0;
    let scale = 420.0 / all().map(|bar| bar.value).fold(1e-9, f64::max);
    let mut svg = Svg::new(left + 500.0, ROW * (all().count() + groups.len()) as f64 + 12.0);
    let mut y = 0.0;
    for (name, bars) in groups {
        y += ROW;
        svg.text((8.0, y - 4.0), "start", GREY, name);
        for bar in bars {
            y += ROW;
            svg.text((left - 8.0, y - 7.0), "end", INK, &bar.name);
            let fill = format!("fill=\"{}\"", if bar.is_marked { RED } else { BLUE });
            svg.rectangle((left, y - 20.0), (scale * bar.value, 17.0), &fill);
            svg.text(
                (left + scale * bar.value + 6.0, y - 7.0),
                "start",
                INK,
                &format!("{:.2} {unit}", bar.value),
            );
        }
    }
    svg.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_end_at_a_mark() {
        for (max, expected) in
            [(3.7, "0 1 2 3 4"), (100.0, "0 20 40 60 80 100"), (0.11, "0 0.05 0.1 0.15"), (11.0, "0 5 10 15")]
        {
            let all: Vec<String> = ticks(max).into_iter().map(number).collect();
            assert_eq!(all.join(" "), expected);
        }
    }

    #[test]
    fn a_line_goes_through_its_points() {
        let lines = vec![("one".into(), vec![(0.0, 0.0), (5.0, 10.0)])];
        let svg = to_svg(&[Chart { x: "load".into(), y: "ms".into(), lines }]);
        assert!(svg.contains("<path d=\"M56.0 300.0L396.0 58.0\""), "{svg}");
    }

    #[test]
    fn users_text_stays_text() {
        let hostile = "`a <script>b</script>` & <i>";
        let mut page = Page::new(hostile);
        page.paragraph(hostile);
        page.preformatted(hostile);
        page.table(&[hostile], &[vec![hostile.into()]]);
        page.picture(&bars(
            &[(hostile.into(), vec![Bar { name: hostile.into(), value: 1.0, is_marked: true }])],
            "µs",
        ));
        let html = page.html();
        assert!(!html.contains("<script") && !html.contains("<i>"), "{html}");
        assert!(
            html.contains("<p><code>a &lt;script&gt;b&lt;/script&gt;</code> &amp; &lt;i&gt;</p>"),
            "{html}"
        );
    }
}
