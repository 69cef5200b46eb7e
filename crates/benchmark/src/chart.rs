//! Charts in SVG.
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::Result;
use crate::report::format_number;

const SIZE: (u32, u32) = (820, 320);
/// Colours of the servers, in their order.
const COLOURS: [RGBColor; 5] = [
    RGBColor(0x2f, 0x6f, 0x4f),
    RGBColor(0x8a, 0x5a, 0x9e),
    RGBColor(0xc7, 0x7b, 0x30),
    RGBColor(0x35, 0x6c, 0xa8),
    RGBColor(0x66, 0x66, 0x66),
];

/// Colour of a ratio below 1.
const WORSE: RGBColor = RGBColor(0xb0, 0x41, 0x3e);

/// A line of a chart.
pub struct Line {
    /// Shown in the legend, unless empty.
    pub name: String,
    /// Index of the server, which selects the colour.
    pub colour: usize,
    pub points: Vec<(f64, f64)>,
}

/// Scale of the vertical axis.
#[derive(Clone, Copy, PartialEq)]
pub enum Scale {
    /// Starts at 0.
    Linear,
    Logarithmic,
}

/// Label, end and number format of a horizontal axis that starts at 0.
type HorizontalAxis<'a> = (&'a str, f64, &'a dyn Fn(&f64) -> String);

/// Draws lines and returns an SVG element.
pub fn lines(title: &str, axis: HorizontalAxis<'_>, scale: Scale, lines: &[Line]) -> Result<String> {
    let values = || lines.iter().flat_map(|line| &line.points).map(|point| point.1);
    let most = values().fold(0.0, f64::max).max(f64::MIN_POSITIVE);
    // The legend goes where it is unlikely to hide a line: the throughput curve of a fast server ends early, and
    // latency curves start low.
    match scale {
        Scale::Linear => draw(title, axis, 0.0..most * 1.05, lines, SeriesLabelPosition::UpperRight),
        Scale::Logarithmic => {
            let least = values().filter(|value| *value > 0.0).fold(most, f64::min);
            let range = (least * 0.8..most * 1.25).log_scale();
            draw(title, axis, range, lines, SeriesLabelPosition::UpperLeft)
        }
    }
}

fn draw<Y: AsRangedCoord<Value = f64>>(
    title: &str,
    (label, end, format): HorizontalAxis<'_>,
    vertical: Y,
    lines: &[Line],
    legend: SeriesLabelPosition,
) -> Result<String>
where
    Y::CoordDescType: ValueFormatter<f64>,
{
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .caption(title, ("sans-serif", 16))
            .margin(8)
            .margin_right(32)
            .x_label_area_size(40)
            .y_label_area_size(64)
            .build_cartesian_2d(0.0..end, vertical)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_labels(6)
            .x_desc(label)
            .x_label_formatter(&format)
            .y_label_formatter(&|value| format_number(*value))
            .label_style(("sans-serif", 12))
            .draw()?;

        for line in lines {
            let colour = COLOURS[line.colour % COLOURS.len()];
            let series =
                chart.draw_series(LineSeries::new(line.points.iter().copied(), colour.stroke_width(2)))?;
            if !line.name.is_empty() {
                series
                    .label(line.name.as_str())
                    .legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], colour.stroke_width(2)));
            }
        }

        chart
            .configure_series_labels()
            .position(legend)
            .background_style(WHITE)
            .border_style(BLACK.mix(0.3))
            .label_font(("sans-serif", 13))
            .draw()?;
        area.present()?;
    }
    Ok(svg)
}

/// A row of a chart whose horizontal axis is logarithmic.
pub struct Row<'a> {
    pub label: &'a str,
    pub marks: Marks,
}

/// What a row shows.
pub enum Marks {
    /// A bar from 1 to a value, followed by the value.
    Ratio(f64),
    /// The values of each server, in ascending order.
    Values(Vec<Vec<f64>>),
}

/// Width of a chart of rows, and of the labels on its left.
const ROWS_WIDTH: u32 = 900;
const LABELS_WIDTH: u32 = 320;

/// Draws rows and returns an SVG document. `servers` are the entries of the legend. The numbers of the axis have the
/// format of `unit`.
pub fn rows(
    title: &str,
    note: &str,
    servers: &[String],
    unit: fn(&f64) -> String,
    rows: &[Row<'_>],
    row_height: u32,
) -> Result<String> {
    let mut svg = String::new();
    {
        let height = rows.len() as u32 * row_height + 100;
        let area = SVGBackend::with_string(&mut svg, (ROWS_WIDTH, height)).into_drawing_area();
        area.fill(&WHITE)?;
        let font = ("sans-serif", 15).into_text_style(&area);
        area.draw_text(title, &font, (12, 12))?;
        for (nth, server) in servers.iter().enumerate() {
            let x = (LABELS_WIDTH + 160 * nth as u32) as i32;
            area.draw(&Circle::new((x, 40), 4, COLOURS[nth % COLOURS.len()].filled()))?;
            area.draw_text(server, &font, (x + 8, 34))?;
        }
        area.draw_text(note, &font, (12, height as i32 - 20))?;

        let mut chart = ChartBuilder::on(&area)
            .margin_top(52)
            .margin_right(60)
            .margin_bottom(24)
            .x_label_area_size(24)
            .y_label_area_size(LABELS_WIDTH)
            .build_cartesian_2d(decades(rows).log_scale(), rows.len() as f64..0.0)?;
        chart
            .configure_mesh()
            .disable_y_mesh()
            .disable_y_axis()
            .light_line_style(TRANSPARENT)
            .y_labels(0)
            .x_label_formatter(&unit)
            .label_style(("sans-serif", 15))
            .draw()?;
        let right = font.pos(Pos::new(HPos::Right, VPos::Center));
        let left = font.pos(Pos::new(HPos::Left, VPos::Center));
        let start = chart.as_coord_spec().get_x_range().start;
        for (nth, row) in rows.iter().enumerate() {
            let middle = nth as f64 + 0.5;
            let (x, y) = chart.backend_coord(&(start, middle));
            area.draw_text(row.label, &right, (x - 10, y))?;
            match &row.marks {
                Marks::Ratio(ratio) => {
                    let colour = if *ratio < 1.0 { WORSE } else { COLOURS[0] };
                    let bar = Rectangle::new([(1.0, middle - 0.3), (*ratio, middle + 0.3)], colour.filled());
                    chart.draw_series([bar])?;
                    let (x, _) = chart.backend_coord(&(ratio.max(1.0), middle));
                    area.draw_text(&unit(ratio), &left, (x + 4, y))?;
                }
                Marks::Values(servers) => {
                    for (nth, values) in servers.iter().enumerate() {
                        let colour = COLOURS[nth % COLOURS.len()];
                        let y = middle + 0.3 * (nth as f64 - (servers.len() - 1) as f64 / 2.0);
                        let points = || values.iter().map(|value| (*value, y));
                        chart.draw_series(LineSeries::new(points(), colour))?;
                        chart.draw_series(points().map(|point| Circle::new(point, 3, colour.filled())))?;
                    }
                }
            }
        }
        area.present()?;
    }
    Ok(svg)
}

/// Returns the smallest range between powers of ten that contains all positive values.
fn decades(rows: &[Row<'_>]) -> std::ops::Range<f64> {
    let mut values: Vec<f64> = Vec::new();
    for row in rows {
        match &row.marks {
            Marks::Ratio(ratio) => values.extend([*ratio, 1.0]),
            Marks::Values(servers) => values.extend(servers.iter().flatten()),
        }
    }
    let positive = || values.iter().copied().filter(|value| *value > 0.0);
    let least = positive().reduce(f64::min).unwrap_or(1.0).log10().floor();
    let most = positive().reduce(f64::max).unwrap_or(1.0).log10().ceil();
    10f64.powf(least)..10f64.powf(most.max(least + 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_spans_whole_powers_of_ten() {
        let row = Row { label: "put", marks: Marks::Values(vec![vec![3.0, 40.0], vec![0.0]]) };
        let range = decades(&[row]);
        assert!((range.start - 1.0).abs() < 1e-9 && (range.end - 100.0).abs() < 1e-9, "{range:?}");
    }
}
