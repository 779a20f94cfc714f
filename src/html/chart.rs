//! Line charts as SVG.

use plotters::coord::ranged1d::{Ranged, ValueFormatter};
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;
use ringway_measure::runner::figure::Figure;

const SIZE: (u32, u32) = (900, 320);
const TEXT: (&str, u32) = ("sans-serif", 15);
/// They differ in brightness too, and are visible on light and dark pages.
const COLOURS: [RGBColor; 8] = [
    RGBColor(31, 119, 180),
    RGBColor(255, 127, 14),
    RGBColor(44, 160, 44),
    RGBColor(214, 39, 40),
    RGBColor(148, 103, 189),
    RGBColor(140, 86, 75),
    RGBColor(227, 119, 194),
    RGBColor(23, 190, 207),
];
const GREY: RGBColor = RGBColor(128, 128, 128);
/// A line with at most so many points shows them as dots.
const DOTS_MAX: usize = 20;

type Points = Vec<(f64, f64)>;
type Context<'a, Y> = ChartContext<'a, SVGBackend<'a>, Cartesian2d<RangedCoordf64, Y>>;

/// Named lines. Times have a logarithmic axis.
pub struct Chart {
    x_title: &'static str,
    x_label: fn(f64) -> String,
    y: Figure,
    /// A point that is no number interrupts its line.
    lines: Vec<(String, Points)>,
}

impl Chart {
    pub fn new(x_title: &'static str, x_label: fn(f64) -> String, y: Figure) -> Self {
        Self { x_title, x_label, y, lines: Vec::new() }
    }

    /// Continues the line with this name. A time of 0 stands for none.
    pub fn add(&mut self, name: String, x: f64, y: f64) {
        let is_missing = !(x + y).is_finite() || self.y == Figure::MaxNs && y <= 0.0;
        let point = if is_missing { (f64::NAN, f64::NAN) } else { (x, y) };
        match self.lines.iter_mut().find(|(known, _)| *known == name) {
            Some((_, points)) => points.push(point),
            None => self.lines.push((name, vec![point])),
        }
    }

    /// Leaves a gap in all lines.
    pub fn interrupt(&mut self) {
        self.lines.iter_mut().for_each(|(_, points)| points.push((f64::NAN, f64::NAN)));
    }

    /// Returns the chart with its heading and its legend, or nothing if it has no point.
    pub fn section(&self, title: &str, about: &str) -> String {
        let Some(svg) = self.draw() else { return String::new() };
        let legend = self.lines.iter().zip(COLOURS.iter().cycle()).map(|((name, _), colour)| {
            format!("<li style='border-color: rgb{:?}'>{}", colour.rgb(), super::escape(name))
        });
        format!(
            "<h2>{title}</h2>\n<p>{about}</p>\n<ul>{}</ul>\n<figure>{svg}</figure>\n",
            String::from_iter(legend)
        )
    }

    fn draw(&self) -> Option<String> {
        let points = || self.lines.iter().flat_map(|line| &line.1).filter(|it| !it.1.is_nan());
        let lowest = points().map(|it| it.1).reduce(f64::min)?;
        let (right, top) = points().fold((0.1, 1.0), |(x, y), it| (it.0.max(x), it.1.max(y)));
        let (mut svg, x) = (String::new(), 0.0..right * 1.02);
        {
            let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
            let mut chart = ChartBuilder::on(&area);
            chart.margin(12).margin_right(40).x_label_area_size(44).y_label_area_size(70);
            // Writing to a string does not fail.
            if self.y == Figure::MaxNs {
                let decade = |value: f64| 10_f64.powf(value.log10().floor());
                let y = (0.99 * decade(lowest)..10.1 * decade(top)).log_scale();
                self.fill(chart.build_cartesian_2d(x, y).ok()?)?;
            } else {
                self.fill(chart.build_cartesian_2d(x, 0.0..top * 1.1).ok()?)?;
            }
        }
        Some(svg)
    }

    fn fill<Y: Ranged<ValueType = f64> + ValueFormatter<f64>>(
        &self,
        mut chart: Context<'_, Y>,
    ) -> Option<()> {
        chart
            .configure_mesh()
            .x_desc(self.x_title)
            .x_labels(12)
            .y_labels(8)
            .label_style(TEXT)
            .axis_style(GREY)
            .bold_line_style(GREY.mix(0.3))
            .light_line_style(TRANSPARENT)
            .x_label_formatter(&|x| (self.x_label)(*x))
            .y_label_formatter(&|y| self.y.show(*y))
            .draw()
            .ok()?;
        for ((_, points), colour) in self.lines.iter().zip(COLOURS.iter().cycle()) {
            for piece in points.split(|it| it.1.is_nan()).filter(|piece| !piece.is_empty()) {
                let line = LineSeries::new(piece.iter().copied(), colour.filled().stroke_width(2));
                let has_dots = piece.len() == 1 || points.len() <= DOTS_MAX;
                chart.draw_series(line.point_size(if has_dots { 3 } else { 0 })).ok()?;
            }
        }
        Some(())
    }
}
