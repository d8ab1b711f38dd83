// Charts of the history of a board, a service or a container. All charts of a view share one range and one cursor.

import { h } from "./dom.js";
import * as format from "./format.js";
import { load, redraw } from "./store.js";
import { callout, facts, loaded, muted, prose, reading, section, segments } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Past } from "./types.js" */
/** @import { Measured } from "./widgets.js" */

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {[metric: string, label?: string][]} lines
 * @property {number} [top] The end of the scale, if the metric has one.
 * @property {string} [note]
 */

/** @type {[number, string][]} */
const RANGES = [
  [600, "10 min"],
  [3600, "1 hour"],
  [21_600, "6 hours"],
  [86_400, "1 day"],
  [604_800, "7 days"],
];
const TICK_SECONDS = [60, 120, 300, 900, 1800, 7200, 21_600, 172_800];
const TICKS_MAX = 5;
const BINARY = /^(memory|disk|network)/;
const [WIDTH, HEIGHT] = [1000, 100];

let range = 600;
/** The index of the point under the pointer. @type {number | null} */
let cursor = null;

/**
 * @param {string} query Says whose history it is.
 * @param {Measured} source
 * @param {Chart[]} charts
 * @param {Child} [tools]
 */
export function chartSection(query, source, charts, tools) {
  const answer = load(`/v1/telemetry/history?${query}&seconds=${range}`, range > 3600 ? 60_000 : 5000);
  const picker = segments("Time range", RANGES, range, (seconds) => (range = seconds));
  const content = loaded(answer, (/** @type {Past} */ past) => {
    const applies = (/** @type {string} */ name) =>
      source.readings?.values[name] !== undefined || source.readings?.missing[name] || pointsOf(past, name).length;
    const shown = charts.filter((it, index) => index < 2 || it.lines.some(([name]) => applies(name)));
    const gap =
      past.silent.length > 0 && `No answer from ${past.silent.join(", ")}: that part of the history is missing.`;
    const drawn = shown.filter((it) => it.lines.some(([name]) => pointsOf(past, name).length > 0));
    const figures = drawn.map((it) => figure(it, past, source));
    const blanks = shown.filter((it) => !drawn.includes(it)).map((it) => blank(it, source));
    return [
      gap && callout("off", gap),
      figures.length > 0 && h("div.charts", { "data-count": figures.length }, figures),
      blanks.length > 0 && facts(blanks),
    ];
  });
  return section("Charts", h("div.actions", tools, picker), content);
}

/** @param {Past} past @param {string} name */
function pointsOf(past, name) {
  return (past.series[name] ?? []).filter((value) => value !== null);
}

/** @param {Chart} chart @param {Past} past @param {Measured} source */
function figure(chart, past, source) {
  const values = chart.lines.map(([name, label], index) => {
    const point = cursor === null ? undefined : past.series[name]?.[cursor];
    const pointed = typeof point === "number" ? format.metric(name, point) : "–";
    const value = cursor === null ? reading(source, name) : h("span.reading", pointed);
    return h("span.chart-value", label && h(`span.key.series-${index}.${name}`, label), value);
  });
  const title = h("span.chart-title", chart.title, chart.note && h("span.muted", ` ${chart.note}`));
  const caption = h("figcaption", title, h("span.chart-values", values));
  return h("figure.card.chart", { key: chart.title }, caption, plot(chart, past));
}

/** A chart without a point is one line that says why. @param {Chart} chart @param {Measured} source @returns {[string, Child]} */
function blank({ title, lines: [[name]] }, source) {
  if (source.readings?.values[name] !== undefined) return [title, [reading(source, name), muted(" · no history yet")]];
  return [title, muted(prose(format.capital(source.readings?.missing[name] ?? "nothing was measured in this time")))];
}

/** @param {Chart} chart @param {Past} past */
function plot(chart, past) {
  const names = chart.lines.map(([name]) => name);
  // Without a floor, the noise of an idle service would fill its chart.
  const highest = Math.max(names[0] === "cpu" ? 0.01 : 0, ...names.flatMap((name) => pointsOf(past, name)));
  const top = chart.top && chart.top >= highest ? chart.top : roundUp(highest, BINARY.test(names[0]));
  const last = Math.max(...names.map((name) => past.series[name]?.length ?? 0), 2) - 1;
  const timeAt = (/** @type {number} */ index) => (past.start + index * past.step) * 1000;
  const paths = names.map((name, index) => {
    // A red line along the axis would look like a fault.
    if (name === "errors" && !pointsOf(past, name).some(Boolean)) return null;
    const { line, area } = trace(past.series[name] ?? [], last, top);
    return [index === 0 && h("path.area", { d: area }), h(`path.line.series-${index}.${name}`, { d: line })];
  });
  const svg = h(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    paths,
  );
  const at = cursor === null ? null : Math.min(cursor, last);
  const time = at !== null && (range > 21_600 ? format.moment : format.clock)(timeAt(at));
  const mark = at !== null && h("span.cursor", { vars: { at: at / last } }, h("span", time));

  return h(
    "div.plot",
    { role: "img", tabindex: 0, "aria-label": describe(chart, past), ...cursorKeys(last) },
    h(
      "div.y-axis",
      [top, top / 2].map((value) => h("span", format.metric(names[0], value))),
      h("span", "0"),
    ),
    h("div.canvas", cursorPointer(last), svg, mark),
    h("div.x-axis", ticks(timeAt(0), timeAt(last))),
  );
}

/** Labels at round local times. @param {number} from @param {number} to Unix milliseconds. */
function ticks(from, to) {
  const step = 1000 * (TICK_SECONDS.find((seconds) => seconds * 1000 * TICKS_MAX >= to - from) ?? range);
  const offset = new Date(to).getTimezoneOffset() * 60_000;
  const first = Math.ceil((from - offset) / step) * step + offset;
  const label = range > 86_400 ? format.day : format.minute;
  return Array.from({ length: TICKS_MAX }, (_, index) => {
    const time = first + index * step;
    const at = (time - from) / (to - from);
    return at <= 0.97 && h("span", { vars: { at } }, label(time));
  });
}

/**
 * The line and the area below it. Both have gaps where nothing was measured.
 * @param {(number | null)[]} series @param {number} last @param {number} top
 */
function trace(series, last, top) {
  let [line, area] = ["", ""];
  series.forEach((value, index) => {
    if (value === null) return;
    const x = ((index / last) * WIDTH).toFixed(1);
    const point = `${x} ${(HEIGHT - (value / top) * HEIGHT).toFixed(1)}`;
    const begins = (series[index - 1] ?? null) === null;
    line += begins ? `M${point}h0` : `L${point}`;
    area += begins ? `M${x} ${HEIGHT}L${point}` : `L${point}`;
    if ((series[index + 1] ?? null) === null) area += `V${HEIGHT}z`;
  });
  return { line, area };
}

/** The next round number whose half is round, too. @param {number} value @param {boolean} isBinary */
function roundUp(value, isBinary) {
  if (value <= 0) return isBinary ? 1024 : 1;
  if (isBinary) return 2 ** Math.ceil(Math.log2(Math.max(value * 1.05, 2)));
  const decade = 10 ** Math.floor(Math.log10(value));
  return decade * ([2, 4, 6, 8, 10].find((step) => step * decade >= value * 1.05) ?? 12);
}

/** @param {Chart} chart @param {Past} past */
function describe(chart, past) {
  const lines = chart.lines.map(([name, label]) => {
    const points = pointsOf(past, name);
    if (points.length === 0) return `${label}: nothing measured`;
    const mean = points.reduce((sum, value) => sum + value, 0) / points.length;
    const [low, middle, high] = [Math.min(...points), mean, Math.max(...points)].map((it) => format.metric(name, it));
    return `${label ? `${label}: ` : ""}lowest ${low}, average ${middle}, highest ${high}`;
  });
  return `${chart.title} over ${format.span(range)}. ${lines.join(". ")}.`;
}

/** @param {number | null} index */
function point(index) {
  cursor = index;
  redraw();
}

/** @param {number} last */
function cursorPointer(last) {
  const onpointermove = (/** @type {PointerEvent & {currentTarget: Element}} */ event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    point(Math.round(Math.min(Math.max((event.clientX - left) / width, 0), 1) * last));
  };
  return { onpointermove, onpointerleave: () => point(null) };
}

/** @param {number} last */
function cursorKeys(last) {
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (step) point(Math.min(Math.max((cursor ?? last) + step * (event.shiftKey ? 10 : 1), 0), last));
  };
  return { onkeydown, onblur: () => point(null) };
}

addEventListener("hashchange", () => (cursor = null));
