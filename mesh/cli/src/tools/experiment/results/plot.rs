//! Draws lines over the time of an experiment, as SVG. The soak test includes this file, too.
//!
//! All positions are in per cent. So a plot fills any width without a script, and its text keeps its size.

use super::page::escape;

pub(super) struct Plot {
    pub(super) title: String,
    /// What the lines mean, or why there are none.
    pub(super) about: String,
    pub(super) scale: Scale,
    pub(super) series: Vec<Series>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    /// From 0, with this unit.
    Linear(&'static str),
    /// Whole numbers, which change in steps.
    Count,
    /// Milliseconds, in powers of ten: overload changes them a thousandfold.
    Time,
}

pub(super) struct Series {
    pub(super) name: String,
    /// Classes of `page.css`.
    pub(super) style: &'static str,
    /// Seconds and values. None is a gap.
    pub(super) points: Vec<(f64, Option<f64>)>,
}

/// What all plots of a page share.
pub(super) struct Timeline {
    pub(super) seconds: f64,
    /// The numbered steps.
    pub(super) marks: Vec<f64>,
}

impl Plot {
    pub(super) fn render(&self, timeline: &Timeline) -> String {
        let series = Vec::from_iter(self.series.iter().filter(|it| it.values().next().is_some()));
        let (title, about) = (escape(&self.title), escape(&self.about));
        let key =
            |it: &&Series| format!("<span class=\"key {}\">{}</span>", it.style, escape(&it.name));
        let keys: String = series.iter().map(key).collect();
        let caption = format!("<figcaption><h3>{title}</h3>{keys}<p>{about}</p></figcaption>");
        if series.is_empty() {
            return format!("<figure>{caption}<p class=\"none\">No values.</p></figure>\n");
        }
        let axis = Axis::of(self.scale, series.iter().flat_map(|it| it.values()));
        let line = |it: &&Series| {
            format!("<path class=\"{}\" d=\"{}\"/>", it.style, it.path(&axis, timeline))
        };
        let lines: String = series.iter().map(line).collect();
        format!(
            "<figure>{caption}<div class=\"plot\"><svg role=\"img\" aria-label=\"{title}\">{}{}\
             <svg viewBox=\"0 0 100 100\" preserveAspectRatio=\"none\">{lines}</svg></svg></div></figure>\n",
            axis.render(),
            timeline.render(),
        )
    }
}

impl Series {
    fn values(&self) -> impl Iterator<Item = f64> {
        self.points.iter().filter_map(|it| it.1).filter(|it| it.is_finite())
    }

    fn path(&self, axis: &Axis, timeline: &Timeline) -> String {
        let mut is_joined = false;
        let piece = |(second, value): &(f64, Option<f64>)| {
            let (x, y) =
                (timeline.x(*second), value.filter(|it| it.is_finite()).map(|it| axis.y(it)));
            Some(match (std::mem::replace(&mut is_joined, y.is_some()), y?) {
                // With round line caps, a line of length zero shows a value between two gaps as a dot.
                (false, y) => format!("M{x:.2} {y:.1}h0"),
                (true, y) if axis.scale == Scale::Count => format!("H{x:.2}V{y:.1}"),
                (true, y) => format!("L{x:.2} {y:.1}"),
            })
        };
        self.points.iter().filter_map(piece).collect()
    }
}

/// The vertical axis. With [`Scale::Time`], its numbers are exponents.
struct Axis {
    scale: Scale,
    low: f64,
    step: f64,
    steps: f64,
}

impl Axis {
    fn of(scale: Scale, values: impl Iterator<Item = f64>) -> Self {
        let (min, max) = values.fold((f64::MAX, 0.0), |(min, max), it| (it.min(min), it.max(max)));
        if scale == Scale::Time {
            let exponent = |ms: f64| ms.clamp(SHORTEST_MS, LONGEST_MS).log10();
            let low = exponent(min).floor();
            return Self { scale, low, step: 1.0, steps: (exponent(max).ceil() - low).max(1.0) };
        }
        let step = round_step(if max > 0.0 { max.max(1e-6) / 4.0 } else { 1.0 });
        let step = if scale == Scale::Count { step.max(1.0) } else { step };
        Self { scale, low: 0.0, step, steps: (max / step).ceil().max(1.0) }
    }

    fn y(&self, value: f64) -> f64 {
        let value = if self.scale == Scale::Time { value.max(SHORTEST_MS).log10() } else { value };
        (100.0 - 100.0 * (value - self.low) / (self.step * self.steps)).clamp(0.0, 100.0)
    }

    fn render(&self) -> String {
        let tick = |number: u32| {
            let value = self.low + self.step * f64::from(number);
            let y = 100.0 - 100.0 * f64::from(number) / self.steps;
            let label = match self.scale {
                Scale::Time => time(10f64.powf(value)),
                Scale::Count => format_number(value),
                Scale::Linear(unit) => format!("{}{unit}", format_number(value)),
            };
            format!(
                "<line x2=\"100%\" y1=\"{y:.1}%\" y2=\"{y:.1}%\"/>\
                 <text class=\"y\" x=\"-8\" y=\"{y:.1}%\">{label}</text>"
            )
        };
        (0..=self.steps as u32).map(tick).collect()
    }
}

impl Timeline {
    fn x(&self, second: f64) -> f64 {
        (100.0 * second / self.seconds).min(100.0)
    }

    fn render(&self) -> String {
        let (unit, name) = match self.seconds {
            ..600.0 => (1.0, "s"),
            ..18_000.0 => (60.0, "min"),
            _ => (3600.0, "h"),
        };
        let step = round_step(self.seconds / unit / 7.0).max(1.0);
        let ticks = (0..=(self.seconds / unit / step) as u32).map(|number| {
            let value = f64::from(number) * step;
            let x = self.x(value * unit);
            format!("<text x=\"{x:.2}%\" y=\"100%\" dy=\"18\">{value} {name}</text>")
        });
        let mut labelled = f64::MIN;
        let marks = (1..).zip(&self.marks).take(MARKS_MAX).map(|(number, second)| {
            let x = self.x(*second);
            let line = format!("<line class=\"mark\" x1=\"{x:.2}%\" x2=\"{x:.2}%\" y2=\"100%\"/>");
            if x - labelled < LABEL_WIDTH {
                return line;
            }
            labelled = x;
            format!("{line}<text class=\"mark\" x=\"{x:.2}%\" y=\"-6\">{number}</text>")
        });
        ticks.chain(marks).collect()
    }
}

pub(super) fn time(ms: f64) -> String {
    if ms < 1e3 {
        format!("{} ms", format_number(ms))
    } else {
        format!("{} s", format_number(ms / 1e3))
    }
}

/// Three significant digits, without trailing zeros after the decimal point.
pub(super) fn format_number(value: f64) -> String {
    let decimals = (2.0 - value.abs().log10().floor()).clamp(0.0, 6.0) as usize;
    let text = format!("{value:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

/// The next of 1, 2, 5, 10, 20 and so on.
fn round_step(least: f64) -> f64 {
    let power = 10f64.powf(least.log10().floor());
    [1.0, 2.0, 5.0].map(|it| it * power).into_iter().find(|it| *it >= least).unwrap_or(10.0 * power)
}

/// Shorter times are drawn at the lower edge.
const SHORTEST_MS: f64 = 0.1;
const LONGEST_MS: f64 = 1e6;
/// More lines would hide the plot.
const MARKS_MAX: usize = 99;
/// In per cent.
const LABEL_WIDTH: f64 = 3.5;
