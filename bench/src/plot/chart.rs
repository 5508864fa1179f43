//! Two kinds of charts, drawn with `plotters`: lines, and bars in groups.

use std::ops::Range;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

/// Sizes in pixels.
const SIZE: (u32, u32) = (720, 400);
const HEADING_HEIGHT: u32 = 56;
const LEGEND_WIDTH: u32 = 160;
const LEGEND_STEP: i32 = 22;
/// Lines with more points get no markers.
const MARKED_POINTS_MAX: usize = 16;
/// The share of a group's width that its bars fill.
const BARS_SHARE: f64 = 0.84;
const FONT: &str = "sans-serif";
const GRID: RGBColor = RGBColor(0xd8, 0xde, 0xe4);

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Chart<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;

/// Colour and marker of a system: the same in all charts. The marker is a polygon around its point.
fn look(name: &str) -> (RGBColor, Vec<(i32, i32)>) {
    let (colour, corners): (u32, &[(i32, i32)]) = match name {
        "thetis" => {
            (0x2080d8, &[(-2, -4), (2, -4), (4, -2), (4, 2), (2, 4), (-2, 4), (-4, 2), (-4, -2)])
        }
        "walrus" => (0xe0702a, &[(-4, -4), (4, -4), (4, 4), (-4, 4)]),
        "walrus-mmap" => (0xb59a00, &[(0, -5), (5, 0), (0, 5), (-5, 0)]),
        "rocksdb" => (0x2aa36b, &[(0, -5), (5, 4), (-5, 4)]),
        "raft-engine" => (0xc45fb4, &[(0, 5), (5, -4), (-5, -4)]),
        "device-prewritten" => (0xa06a4a, &[(-2, -5), (2, -5), (2, 5), (-2, 5)]),
        _ => (0x868e99, &[(-4, -4), (4, -4), (-4, 4), (4, 4)]),
    };
    let [_, red, green, blue] = colour.to_be_bytes();
    (RGBColor(red, green, blue), corners.to_vec())
}

/// How an axis places values.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scale {
    /// Linear, from 0.
    FromZero,
    /// Logarithmic, with a label at each power of two.
    Doublings,
    /// Logarithmic, from one power of ten to another.
    Decades,
}

impl Scale {
    fn position(self, value: f64) -> f64 {
        match self {
            Scale::FromZero => value,
            Scale::Doublings => value.log2(),
            Scale::Decades => value.log10(),
        }
    }

    fn label(self, position: f64) -> String {
        short(match self {
            Scale::FromZero => position,
            Scale::Doublings => position.exp2(),
            Scale::Decades => 10_f64.powf(position),
        })
    }

    /// The positions that an axis with these values spans, and how many labels it has at most.
    fn axis(self, values: impl Iterator<Item = f64>) -> (Range<f64>, usize) {
        let positions: Vec<f64> =
            values.map(|it| self.position(it)).filter(|it| it.is_finite()).collect();
        let least = positions.iter().copied().reduce(f64::min).unwrap_or(0.0).floor();
        let most = positions.iter().copied().fold(least, f64::max);
        let end = most.ceil().max(least + 1.0);
        let whole_numbers =
            (0..).take_while(|step| least + f64::from(*step) <= end).take(64).count();
        match self {
            // With room for the label of the highest bar.
            Scale::FromZero => (0.0..if most > 0.0 { most * 1.08 } else { 1.0 }, 7),
            Scale::Doublings => (least - 0.25..end + 0.25, whole_numbers),
            Scale::Decades => (least..end, whole_numbers),
        }
    }
}

/// Lines over a scale.
pub(super) struct Lines {
    pub(super) title: String,
    pub(super) note: String,
    /// With the unit.
    pub(super) x_label: String,
    pub(super) y_label: String,
    pub(super) x: Scale,
    pub(super) y: Scale,
    pub(super) series: Vec<Series>,
}

/// One line.
pub(super) struct Series {
    /// The system that was measured.
    pub(super) name: String,
    pub(super) points: Vec<(f64, f64)>,
    /// The second line of the same name.
    pub(super) is_dashed: bool,
}

impl Lines {
    pub(super) fn draw(&self) -> Result<String> {
        let points = || self.series.iter().flat_map(|series| &series.points);
        let (xs, x_labels) = self.x.axis(points().map(|point| point.0));
        let (ys, y_labels) = self.y.axis(points().map(|point| point.1));
        let names = self.series.iter().map(|series| series.name.as_str());
        page(&self.title, &self.note, names, (xs, ys), |chart| {
            mesh(chart)
                .x_desc(&self.x_label)
                .x_labels(x_labels)
                .x_label_formatter(&|x| self.x.label(*x))
                .y_desc(&self.y_label)
                .y_labels(y_labels)
                .y_label_formatter(&|y| self.y.label(*y))
                .draw()?;
            self.series.iter().try_for_each(|series| self.draw_series(chart, series))
        })
    }

    fn draw_series(&self, chart: &mut Chart<'_, '_>, series: &Series) -> Result<()> {
        let (colour, corners) = look(&series.name);
        let place = |&(x, y): &(f64, f64)| (self.x.position(x), self.y.position(y));
        // A logarithmic scale has no place for 0.
        let points: Vec<_> =
            series.points.iter().map(place).filter(|it| it.1.is_finite()).collect();
        if series.is_dashed {
            chart.draw_series(DashedLineSeries::new(points, 5, 4, colour.stroke_width(2)))?;
            return Ok(());
        }
        chart.draw_series(LineSeries::new(points.clone(), colour.stroke_width(2)))?;
        if points.len() <= MARKED_POINTS_MAX {
            let marker = |at| EmptyElement::at(at) + Polygon::new(corners.clone(), colour);
            chart.draw_series(points.into_iter().map(marker))?;
        }
        Ok(())
    }
}

/// Bars in groups.
pub(super) struct Bars {
    pub(super) title: String,
    pub(super) note: String,
    pub(super) y_label: String,
    /// The name of each group, and the system and the value of each of its bars.
    pub(super) groups: Vec<(String, Vec<(String, f64)>)>,
}

impl Bars {
    pub(super) fn draw(&self) -> Result<String> {
        let bars = || self.groups.iter().flat_map(|(_, bars)| bars);
        let (ys, y_labels) = Scale::FromZero.axis(bars().map(|(_, value)| *value));
        // The middle of group N is at N.
        let groups = || (0..).map(f64::from).zip(&self.groups);
        let xs = -0.5..self.groups.len() as f64 - 0.5;
        let group_at = |x: &f64| groups().find(|(middle, _)| (middle - x).abs() < 1e-6);
        let names = bars().map(|(name, _)| name.as_str());
        page(&self.title, &self.note, names, (xs, ys), |chart| {
            mesh(chart)
                .x_labels(self.groups.len() + 1)
                .x_label_formatter(&|x| group_at(x).map(|(_, it)| it.0.clone()).unwrap_or_default())
                .y_desc(&self.y_label)
                .y_labels(y_labels)
                .y_label_formatter(&|y| short(*y))
                .draw()?;
            groups().try_for_each(|(middle, (_, bars))| draw_group(chart, middle, bars))
        })
    }
}

fn draw_group(chart: &mut Chart<'_, '_>, middle: f64, bars: &[(String, f64)]) -> Result<()> {
    let width = BARS_SHARE / bars.len() as f64;
    let centred = TextStyle::from((FONT, 12)).pos(Pos::new(HPos::Center, VPos::Bottom));
    for (index, (name, value)) in bars.iter().enumerate() {
        let (colour, corners) = look(name);
        let left = middle - BARS_SHARE / 2.0 + width * index as f64;
        let mut bar = Rectangle::new([(left, *value), (left + width, 0.0)], colour.filled());
        bar.set_margin(0, 0, 1, 1);
        chart.draw_series([bar])?;
        let above: Vec<_> = corners.iter().map(|(x, y)| (*x, y - 6)).collect();
        let top = EmptyElement::at((left + width / 2.0, *value))
            + Polygon::new(above, colour)
            + Text::new(short(*value), (0, -13), centred.clone());
        chart.draw_series([top])?;
    }
    Ok(())
}

/// Axes and horizontal grid lines, alike in all charts.
fn mesh<'a, 'b, 'c>(
    chart: &'c mut Chart<'a, 'b>,
) -> plotters::chart::MeshStyle<'a, 'c, RangedCoordf64, RangedCoordf64, SVGBackend<'b>> {
    let mut mesh = chart.configure_mesh();
    mesh.disable_x_mesh().max_light_lines(0).bold_line_style(GRID);
    mesh.label_style((FONT, 15)).axis_desc_style((FONT, 16));
    mesh
}

/// A picture with a heading, a legend of `names`, and a chart over `ranges` that `fill` draws into.
fn page<'a>(
    title: &str,
    note: &str,
    names: impl Iterator<Item = &'a str>,
    ranges: (Range<f64>, Range<f64>),
    fill: impl FnOnce(&mut Chart<'_, '_>) -> Result<()>,
) -> Result<String> {
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        root.fill(&WHITE)?;
        root.draw(&Text::new(title, (16, 12), (FONT, 20)))?;
        root.draw(&Text::new(note, (16, 34), (FONT, 15)))?;
        let (_, body) = root.split_vertically(HEADING_HEIGHT);
        let (field, side) = body.split_horizontally(SIZE.0 - LEGEND_WIDTH);
        let mut builder = ChartBuilder::on(&field);
        builder.margin(8).x_label_area_size(44).y_label_area_size(76);
        fill(&mut builder.build_cartesian_2d(ranges.0, ranges.1)?)?;
        legend(&side, names)?;
        root.present()?;
    }
    Ok(svg)
}

fn legend<'a>(area: &Area<'_>, names: impl Iterator<Item = &'a str>) -> Result<()> {
    let style = TextStyle::from((FONT, 16)).pos(Pos::new(HPos::Left, VPos::Center));
    let mut listed = Vec::new();
    let mut y = 16;
    for name in names {
        if listed.contains(&name) {
            continue;
        }
        listed.push(name);
        let (colour, corners) = look(name);
        let entry = EmptyElement::at((20, y))
            + PathElement::new([(-12, 0), (12, 0)], colour.stroke_width(2))
            + Polygon::new(corners, colour)
            + Text::new(name.to_owned(), (20, 0), style.clone());
        area.draw(&entry)?;
        y += LEGEND_STEP;
    }
    Ok(())
}

/// A number of a few digits: 1.5 M, 20 k, 0.25.
fn short(value: f64) -> String {
    let (value, unit) = match value.abs() {
        large if large >= 1e6 => (value / 1e6, " M"),
        middle if middle >= 1e4 => (value / 1e3, " k"),
        _ => (value, ""),
    };
    let decimals = match value.abs() {
        large if large >= 99.5 => 0,
        middle if middle >= 9.95 => 1,
        _ => 2,
    };
    let text = format!("{value:.decimals$}");
    let text =
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{unit}")
}

#[cfg(test)]
mod tests;
