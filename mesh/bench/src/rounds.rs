//! Runs the systems in turn, and prints their medians.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::time::{ClockId, clock_gettime};

const ROUND_TIMEOUT: Duration = Duration::from_secs(180);

/// The named results of one round.
pub type Figures = Vec<(String, f64)>;
/// A name, and the function that runs one round.
pub type System<'a> = (&'a str, &'a dyn Fn() -> Result<Figures>);

/// Each round has its own runtime, so that it leaves no task behind.
pub fn run(round: impl Future<Output = Result<Figures>> + Send + 'static) -> Result<Figures> {
    // Outside of a task, each wake-up would change threads.
    tokio::runtime::Runtime::new()?
        .block_on(async { tokio::time::timeout(ROUND_TIMEOUT, tokio::spawn(round)).await?? })
}

/// Prints a table that compares the first system with the others.
pub fn compare(title: &str, rounds: usize, systems: &[System<'_>]) -> Result<()> {
    let mut results = vec![Vec::new(); systems.len()];
    for round in 0..rounds {
        for index in (0..systems.len()).map(|it| (it + round) % systems.len()) {
            let (name, measure) = systems[index];
            results[index].push(measure().with_context(|| format!("{title}: {name}"))?);
        }
    }
    print_row(&format!("\n{title:30}"), systems.iter().map(|it| it.0.to_owned()));
    for (row, (name, _)) in results[0][0].iter().enumerate() {
        let mut first = None;
        let cells = results.iter().map(|figures| {
            let mut values = Vec::from_iter(figures.iter().map(|it| it[row].1));
            let median = quantile(&mut values, 0.5);
            let ratio = first.filter(|_| median >= 0.1).map(|it| format!("{:.2} x", it / median));
            first.get_or_insert(median);
            let (least, most, digits) =
                (values[0], values[rounds - 1], usize::from(median < 100.0));
            format!(
                "{median:.digits$} ({least:.digits$}..{most:.digits$}) {}",
                ratio.unwrap_or_default()
            )
        });
        print_row(name, cells);
    }
    Ok(())
}

fn print_row(name: &str, cells: impl Iterator<Item = String>) {
    println!("{name:30}{}", String::from_iter(cells.map(|it| format!(" {it:32}"))).trim_end());
}

/// Also sorts the values.
pub fn quantile(values: &mut [f64], share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values[(values.len() as f64 * share) as usize]
}

/// The processor time of all nodes, in microseconds.
pub fn cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}
