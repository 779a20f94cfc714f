//! Line charts as SVG.

use plotters::coord::ranged1d::{Ranged, ValueFormatter};
use plotters::prelude::*;
use ringway_measure::runner::figure::Figure;

const SIZE: (u32, u32) = (900, 320);
const TEXT: (&str, u32) = ("sans-serif", 15);
/// They differ in brightness too, and are visible on light and dark pages.
const COLOURS: [RGBColor; 6] = [
    RGBColor(31, 119, 180),
    RGBColor(255, 127, 14),
    RGBColor(44, 160, 44),
    RGBColor(214, 39, 40),
    RGBColor(148, 103, 189),
    RGBColor(140, 86, 75),
];
const GREY: RGBColor = RGBColor(128, 128, 128);

/// A line with its name.
#[derive(Clone, Debug)]
pub struct Line {
    /// What the legend says.
    pub name: String,
    /// In the order of the first number.
    pub points: Vec<(f64, f64)>,
}

/// What a chart shows beside its lines.
#[derive(Clone, Copy, Debug)]
pub struct Axes {
    /// Below the horizontal axis.
    pub x: &'static str,
    /// The labels of the horizontal axis, if it has few places.
    pub x_labels: Option<fn(f64) -> String>,
    /// How the vertical axis shows numbers.
    pub y: Figure,
    /// Whether the vertical axis is logarithmic.
    pub is_logarithmic: bool,
}

/// Draws a chart. Returns nothing if there is no point.
pub fn draw(axes: &Axes, lines: &[Line]) -> Option<String> {
    let points = || lines.iter().flat_map(|line| &line.points);
    let x = range(points().map(|point| point.0))?;
    let y = range(points().map(|point| point.1).filter(|y| *y > 0.0 || !axes.is_logarithmic))?;
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area);
        chart.margin(12).margin_right(40).x_label_area_size(44).y_label_area_size(80);
        // Writing to a string does not fail.
        if axes.is_logarithmic {
            let range = (y.0 / 1.5..y.1 * 1.5).log_scale();
            let context = chart.build_cartesian_2d(x.0..x.1, range).ok()?;
            fill(context, axes, lines)?;
        } else {
            let context = chart.build_cartesian_2d(x.0..x.1, 0.0..y.1 * 1.1).ok()?;
            fill(context, axes, lines)?;
        }
    }
    Some(svg)
}

fn fill<'a, Y>(
    mut chart: ChartContext<
        'a,
        SVGBackend<'a>,
        Cartesian2d<plotters::coord::types::RangedCoordf64, Y>,
    >,
    axes: &Axes,
    lines: &[Line],
) -> Option<()>
where
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    let is_whole = |x: f64| (x - x.round()).abs() < 0.01;
    let number = |x: f64| if is_whole(x) { format!("{x:.0}") } else { String::new() };
    let x_label = |x: &f64| axes.x_labels.map_or_else(|| number(*x), |label| label(*x));
    chart
        .configure_mesh()
        .x_desc(axes.x)
        .x_labels(8)
        .y_labels(6)
        .label_style(TEXT)
        .axis_style(GREY)
        .bold_line_style(GREY.mix(0.3))
        .light_line_style(TRANSPARENT)
        .x_label_formatter(&x_label)
        .y_label_formatter(&|y| axes.y.show(*y))
        .draw()
        .ok()?;
    for (line, colour) in lines.iter().zip(COLOURS.iter().cycle()) {
        let style = colour.stroke_width(2);
        let drawn = chart.draw_series(LineSeries::new(line.points.iter().copied(), style)).ok()?;
        drawn
            .label(&line.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    if lines.len() > 1 {
        let legend = chart
            .configure_series_labels()
            .position(SeriesLabelPosition::LowerRight)
            .label_font(TEXT)
            .border_style(TRANSPARENT)
            .draw();
        legend.ok()?;
    }
    Some(())
}

fn range(values: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
    let range = values.filter(|value| value.is_finite()).fold(None, |range, value| match range {
        None => Some((value, value)),
        Some((least, most)) => Some((value.min(least), value.max(most))),
    });
    // An axis has a length.
    range.map(|(least, most)| if least < most { (least, most) } else { (least, least + 1.0) })
}
