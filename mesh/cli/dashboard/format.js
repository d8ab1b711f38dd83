// Numbers, times and words for people. Units follow the command line.

const SPACE = "\u00a0";
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const MINUTE = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const DAY = new Intl.DateTimeFormat("en-GB", { weekday: "short", day: "numeric", month: "short" });
const NAMES = new Intl.Collator("en", { numeric: true });

/** Two or three significant digits. @param {number} value */
export function number(value) {
  if (value >= 1000) return Math.round(value).toLocaleString("en");
  if (value > 0 && value < 0.005) return "<0.01";
  return String(Number(value.toFixed(value >= 10 ? 0 : value >= 1 ? 1 : 2)));
}

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(Math.max(Math.floor(Math.log2(value) / 10), 0), BYTE_UNITS.length - 1);
  return `${number(value / 1024 ** power)}${SPACE}${BYTE_UNITS[power]}`;
}

/** @param {number} share */
export function percent(share) {
  const points = share * 100;
  return `${points > 0 && points < 0.05 ? "<0.1" : Number(points.toFixed(points < 10 ? 1 : 0))}%`;
}

/** @param {number} seconds */
export function span(seconds) {
  if (seconds > 0 && seconds < 1) return `${number(seconds * 1000)}${SPACE}ms`;
  if (seconds < 90) return `${number(seconds)}${SPACE}s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)}${SPACE}min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)}${SPACE}h`;
  return `${Math.round(seconds / 86_400)}${SPACE}days`;
}

/** "5 min ago", or "in 5 min". @param {number} ms Unix time. */
export function ago(ms) {
  const seconds = Math.round((Date.now() - ms) / 1000);
  if (Math.abs(seconds) < 5) return "just now";
  return seconds > 0 ? `${span(seconds)} ago` : `in ${span(-seconds)}`;
}

export const clock = (/** @type {number} */ ms) => CLOCK.format(ms);
export const minute = (/** @type {number} */ ms) => MINUTE.format(ms);
export const day = (/** @type {number} */ ms) => DAY.format(ms).replace(",", "");
export const moment = (/** @type {number} */ ms) => `${day(ms)}, ${clock(ms)}`;
export const byName = NAMES.compare;

/** "1 board", "3 boards". @param {number} amount @param {string} noun */
export function count(amount, noun) {
  return `${amount} ${noun}${amount === 1 ? "" : "s"}`;
}

/** @param {string} text */
export function capital(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** A sentence of the board without the numbers of epochs and snapshots. @param {string} text */
export function withoutNumbers(text) {
  return text
    .replace(/, epoch \d+/g, "")
    .replace(/\bfrom (?:snapshot|state) \d+\.\d+, of /, "from the snapshot of ")
    .replace(/^The checkpoint \d+\.\d+ /, "A checkpoint ");
}

const unit = (/** @type {string} */ name) => (/** @type {number} */ value) => `${number(value)}${name}`;
const rate = (/** @type {number} */ value) => `${bytes(value)}/s`;

/** @type {Record<string, (value: number) => string>} */
const METRICS = {
  cpu: percent,
  frequency: (hertz) => `${number(hertz / 1e9)}${SPACE}GHz`,
  memory: bytes,
  memory_total: bytes,
  disk: bytes,
  disk_total: bytes,
  disk_written: bytes,
  disk_write: rate,
  disk_latency: span,
  network_in: rate,
  network_out: rate,
  temperature: unit(`${SPACE}°C`),
  power: unit(`${SPACE}W`),
  throttled: (value) => (value > 0 ? "yes" : "no"),
  copy_age: span,
  follower_lag: span,
  requests: unit("/s"),
  errors: unit("/s"),
  connections: unit("/s"),
  latency_p50: span,
  latency_p95: span,
  latency_p99: span,
};

/** A value of telemetry with its unit. @param {string} name @param {number} value */
export function metric(name, value) {
  return (METRICS[name] ?? number)(value);
}
