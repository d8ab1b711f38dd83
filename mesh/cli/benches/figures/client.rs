//! A Redis client on the host `PHONE`. The client writes continuously, and records the time of each reply.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use hedgerow_testkit::until_within;

use crate::harness::site::{PHONE, SLOW_TIMEOUT, Site};

/// About 120 writes a second.
const WRITE_EVERY: Duration = Duration::from_millis(8);
/// After one of these timeouts, the client tries a new connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(50);
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// A value takes about 1 KiB of the memory of redis.
const VALUE_BYTES: usize = 1000;

pub(crate) struct Client<'a> {
    site: &'a Site,
    address: String,
    /// The number of values that redis holds.
    values: u64,
    /// The time at which each write was acknowledged.
    answers: Mutex<Vec<Instant>>,
}

impl<'a> Client<'a> {
    /// Waits for redis, and fills it with random values.
    pub(crate) fn fill(site: &'a Site, address: &str, megabytes: u64) -> Self {
        site.poll(PHONE, &format!("timeout 5 redis-cli -h {address} ping"), "PONG");
        let values = megabytes * 1000;
        let lines = format!(
            "base64 -w {VALUE_BYTES} /dev/urandom | head -n {values} | awk '{{ print \"SET\", NR - 1, $0 }}'"
        );
        site.poll(
            PHONE,
            &format!("{lines} | redis-cli -h {address} --pipe"),
            &format!("errors: 0, replies: {values}"),
        );
        Self { site, address: address.to_owned(), values, answers: Mutex::default() }
    }

    /// Writes to Redis before, during and after `work`. Returns the seconds between the replies, the longest pause
    /// first.
    pub(crate) fn pauses_during(&self, work: impl FnOnce() + Send) -> Vec<f64> {
        let count = || self.answers.lock().unwrap().len();
        let more_answers = || {
            let before = count();
            until_within("redis answers", SLOW_TIMEOUT, || count() > before + 10);
        };
        let first = count();
        scope(|scope| {
            let working = scope.spawn(|| {
                more_answers();
                work();
                more_answers();
            });
            scope.spawn(move || {
                self.site.lan.go_to(PHONE);
                while self.write(&|| working.is_finished()).is_err() && !working.is_finished() {
                    sleep(WRITE_EVERY);
                }
            });
        });
        let answers = self.answers.lock().unwrap();
        let mut pauses: Vec<f64> =
            answers[first..].windows(2).map(|two| (two[1] - two[0]).as_secs_f64()).collect();
        pauses.sort_by(|one, other| other.total_cmp(one));
        pauses
    }

    /// Each write replaces a random value, and sets its own bit in `written`.
    fn write(&self, is_done: &dyn Fn() -> bool) -> io::Result<()> {
        let to = format!("{}:6379", self.address).parse().unwrap();
        let mut stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let mut lines = BufReader::new(stream.try_clone()?).lines();
        while !is_done() {
            let number = self.answers.lock().unwrap().len() as u64;
            let mut random = [0; VALUE_BYTES];
            blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut random);
            let key = u64::from_le_bytes(random[..8].try_into().unwrap()) % self.values;
            let value: String = random.iter().map(|byte| char::from(b'0' + byte % 64)).collect();
            stream.write_all(
                format!("SET {key} {value}\r\nSETBIT written {number} 1\r\n").as_bytes(),
            )?;
            for wanted in ['+', ':'] {
                lines
                    .next()
                    .transpose()?
                    .filter(|line| line.starts_with(wanted))
                    .ok_or(io::ErrorKind::InvalidData)?;
            }
            self.answers.lock().unwrap().push(Instant::now());
            sleep(WRITE_EVERY);
        }
        Ok(())
    }

    /// The acknowledged writes that redis does not have. Panics if values are missing.
    pub(crate) fn lost(&self) -> u64 {
        let ask = |what: &str| -> u64 {
            let line = format!("timeout 20 redis-cli -h {} {what}", self.address);
            self.site.poll(PHONE, &line, "\n").trim().parse().unwrap()
        };
        assert_eq!(ask("DBSIZE"), self.values + 1, "redis has lost its data");
        let acknowledged = self.answers.lock().unwrap().len() as u64;
        acknowledged - ask(&format!("BITCOUNT written 0 {} BIT", acknowledged - 1))
    }
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
