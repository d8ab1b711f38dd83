//! What the plots show.

use super::plot::{Plot, Scale, Series, time};
use crate::tools::experiment::energy::{self, Energy, GAP_SECONDS, Watts};
use crate::tools::experiment::record::{BalancerStats, BoardSample, Record, Sample, ServiceSample};
use crate::tools::experiment::tally::Tally;

/// The plots of the requests to one service. None: it has had no clients.
pub(super) fn of_clients(record: &Record, service: &str) -> Option<[Plot; 3]> {
    record.groups.values().find(|it| it.service == service)?;
    let spans = spans(record, service);
    let line = |name: &str, style, value: &dyn Fn(&Span) -> Option<f64>| {
        series(name, style, spans.iter().map(|it| (it.middle, value(it))))
    };
    let rate =
        |count: fn(&Tally) -> u64| move |it: &Span| Some(count(&it.tally) as f64 / it.seconds);
    let percentile = |share| move |it: &Span| it.tally.percentile_ms(share);
    let mut latency = vec![
        line("p50", "green", &percentile(0.5)),
        line("p99", "amber thin", &percentile(0.99)),
        line("p95", "blue", &percentile(0.95)),
    ];
    latency.extend(record.target.map(|it| it.as_secs_f64() * 1e3).map(|ms| {
        let ends = [0.0, f64::MAX].map(|second| (second, Some(ms)));
        series(&format!("target, {}", time(ms)), "red thin dashed", ends)
    }));
    let balanced = |name: &str, style, mean: fn(&BalancerStats) -> Option<f64>| {
        sampled(record, name, style, |samples| {
            let mut sum = BalancerStats::default();
            own(samples, service).for_each(|it| sum.add(it.balanced));
            mean(&sum)
        })
    };
    let requests = vec![
        line("due", "blue", &rate(Tally::due)),
        line("failed", "red dashed", &rate(Tally::failed)),
    ];
    let queueing = vec![
        line("in the client", "amber thin", &|it| it.tally.mean_wait_ms()),
        balanced("in the balancer", "blue", BalancerStats::mean_queue_ms),
        balanced("processing", "green dashed", BalancerStats::mean_processing_ms),
    ];
    Some([
        plot(
            "Requests",
            "Per second, whether or not earlier ones were answered.",
            Scale::Linear("/s"),
            requests,
        ),
        plot("Latency", LATENCY, Scale::Time, latency),
        plot("Queueing", QUEUEING, Scale::Time, queueing),
    ])
}

pub(super) fn of_mesh(record: &Record) -> [Plot; 4] {
    let named = || record.services.iter().zip(STYLES.into_iter().cycle());
    let boards = |name, style, counts: fn(&BoardSample) -> bool| {
        let count = |it: &Sample| it.boards.iter().filter(|it| counts(it)).count() as f64;
        sampled(record, name, style, |samples| samples.last().map(count))
    };
    let mut counts = vec![boards("boards awake", "blue dashed", BoardSample::is_awake)];
    counts.extend(named().map(|(name, style)| {
        let count = |samples: &[Sample]| own(samples, name).last().map(|it| it.instances as f64);
        sampled(record, &format!("instances of {name}"), style, count)
    }));
    let cpu = named().map(|(name, style)| {
        let each = |it: &ServiceSample| Some(100.0 * it.cpu? / it.instances.max(1) as f64);
        sampled(record, name, style, |samples| mean(own(samples, name).filter_map(each)))
    });
    let watts = |name, style, part: fn(Watts) -> Option<f64>| {
        let of_board = |it: &BoardSample| part(record.models.watts(it));
        let sum = |it: &Sample| it.boards.iter().filter_map(of_board).reduce(|a, b| a + b);
        sampled(record, name, style, |samples| mean(samples.iter().filter_map(sum)))
    };
    let power = vec![
        watts("measured", "green", Watts::measured),
        watts("modelled", "amber dashed", Watts::modelled),
    ];
    let energy = |name, style, part: fn(Energy) -> Option<f64>| {
        let all = record.samples.iter().map(|it| it.second).zip(energy::so_far(record).map(part));
        series(name, style, all.step_by(per_point(record.samples.len())))
    };
    let energy = vec![
        energy("measured", "green", |it| it.measured_wh),
        energy("modelled", "amber dashed", |it| it.modelled_wh),
    ];
    [
        plot(
            "Instances and boards",
            "The instances that run, and the boards that answer.",
            Scale::Count,
            counts,
        ),
        plot(
            "CPU",
            "The mean of the instances. 100 % is one core.",
            Scale::Linear(" %"),
            cpu.collect(),
        ),
        plot("Power", POWER, Scale::Linear(" W"), power),
        plot("Energy", "Since the beginning.", Scale::Linear(" Wh"), energy),
    ]
}

/// The requests of one point.
struct Span {
    middle: f64,
    seconds: f64,
    tally: Tally,
}

/// The last second is left out if it is incomplete: its rate would seem to fall.
fn spans(record: &Record, service: &str) -> Vec<Span> {
    let end = (record.seconds as u32).max(1);
    let width = per_point(end as usize);
    let span = |from: u32| {
        let to = end.min(from + width as u32);
        let groups = record.groups.values().filter(|it| it.service == service);
        let tally = Tally::sum(groups.flat_map(|it| it.seconds.range(from..to)).map(|it| it.1));
        Span { middle: f64::from(from + to) / 2.0, seconds: f64::from(to - from), tally }
    };
    (0..end).step_by(width).map(span).collect()
}

/// One point for each group of samples, and a gap where samples are missing.
fn sampled(
    record: &Record,
    name: &str,
    style: &'static str,
    value: impl Fn(&[Sample]) -> Option<f64>,
) -> Series {
    let runs = record.samples.chunk_by(|a, b| b.second - a.second <= GAP_SECONDS);
    let point = |samples: &[Sample]| (samples[samples.len() - 1].second, value(samples));
    let width = per_point(record.samples.len());
    series(name, style, runs.flat_map(|run| run.chunks(width).map(point).chain([(0.0, None)])))
}

fn own<'a>(samples: &'a [Sample], service: &str) -> impl Iterator<Item = &'a ServiceSample> {
    samples.iter().flat_map(|it| &it.services).filter(move |it| it.name == service)
}

fn per_point(count: usize) -> usize {
    count.div_ceil(POINTS_MAX).max(1)
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), it| (sum + it, count + 1.0));
    (count > 0.0).then(|| sum / count)
}

fn series(
    name: &str,
    style: &'static str,
    points: impl IntoIterator<Item = (f64, Option<f64>)>,
) -> Series {
    Series { name: name.to_owned(), style, points: points.into_iter().collect() }
}

fn plot(title: &str, about: &str, scale: Scale, series: Vec<Series>) -> Plot {
    Plot { title: title.to_owned(), about: about.to_owned(), scale, series }
}

/// In a longer experiment, a point covers several seconds.
const POINTS_MAX: usize = 400;
const STYLES: [&str; 4] = ["green", "amber", "red", "blue"];
const LATENCY: &str = "From the time at which a request was due to the end of its answer. A failure counts as its timeout.";
const QUEUEING: &str = "The mean waits for a connection and for an instance, and the time that the instance then took. \
                        Only a port with protocol = \"http\" has the last two.";
const POWER: &str = "Measured: all boards with a sensor. Modelled: the others, from their CPU and the watts in the script.";
