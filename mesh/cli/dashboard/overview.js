// The first view: is all well, would the mesh survive the next death, and what runs where.

import { boardTable } from "./boards.js";
import { h } from "./dom.js";
import { eventList } from "./events.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { worstFirst } from "./model.js";
import { picture } from "./picture.js";
import { problemList } from "./problems.js";
import { serviceTable } from "./services.js";
import { redraw, store } from "./store.js";
import { addBoardButton } from "./ticket.js";
import { bar, muted, prose, section } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { IconName } from "./icons.js" */
/** @import { Board, Mesh } from "./model.js" */
/** @import { Tone } from "./types.js" */

const ROWS_MAX = 10;
const EVENTS_MAX = 5;
/** The width below which the style sheets put everything into one column. */
const PHONE = matchMedia("(max-width: 56rem)");
PHONE.addEventListener("change", redraw);

/** @param {Mesh} mesh */
export function overview(mesh) {
  const { boards, services } = mesh;
  const events = (store.events ?? []).slice(-EVENTS_MAX);
  const serviceList =
    services.length > 0 &&
    section("Services", all(services, "services"), serviceTable(urgentFirst(services), ROWS_MAX));
  const boardTools = h("div.actions", all(boards, "boards"), addBoardButton("small"));
  const boardList = section("Boards", boardTools, boardTable(urgentFirst(boards), ROWS_MAX));
  const latest = events.length > 0 && section("Latest events", more("#/events", "All events"), eventList(events, false));
  /** @type {(label: string, ...content: Child[]) => Child} */
  const card = (label, ...content) => h("section.card.verdict", { key: label, "aria-label": label }, content);

  // The services must begin on the first screen. So only the verdict and the first problem stand above them.
  if (PHONE.matches) {
    return [
      card("Health", h("div.answers", health(mesh)), problemList(mesh, undefined, Math.min(mesh.problems.length, 1))),
      serviceList || serviceTable([]),
      card("Protection and load", h("div.answers", survival(mesh)), totals(mesh)),
      boardList,
      picture(mesh),
      latest,
    ];
  }
  return [
    card("Health", h("div.answers", health(mesh), survival(mesh)), problemList(mesh), totals(mesh)),
    services.length === 0 && serviceTable([]),
    picture(mesh),
    boardList,
    serviceList,
    latest,
  ];
}

/** Is all well, in a few words. @param {Mesh} mesh @returns {{title: string, tone: string, sign: IconName}} */
export function verdict({ status, problems }) {
  if (store.broken) return { title: "No connection", tone: "off", sign: "unknown" };
  if (!status.problems) return { title: "This board does not check", tone: "off", sign: "unknown" };
  if (problems.length === 0 && status.suspect > 0) {
    return { title: "A board does not answer", tone: "off", sign: "unknown" };
  }
  const awaitsStandby = status.workloads.some((it) => it.state === "running" && it.standby && !it.ready);
  if (problems.length === 0 && status.survives === false && awaitsStandby) {
    return { title: "A standby is not ready", tone: "off", sign: "unknown" };
  }
  if (problems.length === 0 && status.survives === false) {
    return { title: "Not fully protected", tone: "warn", sign: "unsafe" };
  }
  if (problems.length === 0) return { title: "All is well", tone: "good", sign: "good" };
  return { title: format.count(problems.length, "problem"), tone: "bad", sign: "bad" };
}

/** @param {Mesh} mesh */
function health(mesh) {
  const { title, tone, sign } = verdict(mesh);
  const tally = (/** @type {{label: string}[]} */ list, /** @type {string} */ noun) => {
    const labels = [...new Set(list.map((it) => it.label))];
    const parts = labels.map((label) => ({ label, amount: list.filter((it) => it.label === label).length }));
    parts.sort((a, b) => b.amount - a.amount);
    const texts = parts.map(
      ({ label, amount }, index) => `${index ? amount : format.count(amount, noun)}\u00a0${label}`,
    );
    return texts.join(", ") || `No ${noun}s yet`;
  };
  const line = `${store.broken ? "Last seen: " : ""}${tally(mesh.boards, "board")}. ${tally(mesh.services, "service")}.`;
  return h(`div.answer.${tone}`, h("span.seal", icon(sign)), h("div", h("h1", { tabindex: -1 }, title), h("p", line)));
}

/** @param {Mesh} mesh */
function survival({ status, services }) {
  /** @type {(tone: string, sign: IconName, title: string, text: string) => Child} */
  const answer = (tone, sign, title, text) =>
    h(`div.answer.second.${tone}`, h("span.seal", icon(sign)), h("div", h("h2", title), h("p", prose(text))));
  const why = `${format.capital(status.survives_why)}.`;
  if (store.broken) return answer("off", "shield", "Protection is not known", "The page has no news from the mesh.");
  if (status.survives) return answer("good", "safe", "Survives the next failure", why);
  if (status.survives === false) return answer("warn", "unsafe", "Would not survive the next failure", why);
  if (services.length === 0)
    return answer("off", "shield", "Nothing to protect yet", "Each service gets a standby on another board.");
  return answer("off", "shield", "Protection is not known", "No service runs, or this board knows no master.");
}

/** The sums of all boards with fresh figures. @param {Mesh} mesh */
function totals({ boards, services }) {
  const fresh = boards.every((it) => it.stale) ? boards : boards.filter((it) => !it.stale);
  const having = (/** @type {string} */ name) => fresh.filter((it) => it.readings?.values[name] !== undefined);
  const valueOf = (/** @type {Board} */ board, /** @type {string} */ name) => board.readings?.values[name] ?? 0;
  const sum = (/** @type {string} */ name) => fresh.reduce((total, it) => total + valueOf(it, name), 0);
  /** @type {(title: string, value: Child, note: Child, share?: number) => Child} */
  const total = (title, value, note, share) =>
    h("div", h("dt", title), h("dd", h("b.reading", value), muted(note), share !== undefined && bar(share)));
  const none = (/** @type {string} */ title, why = "no figures") =>
    total(title, muted("–"), store.telemetry ? why : "no figures yet");
  /** @type {(title: string, name: string) => Child} */
  const filled = (title, name) => {
    const [used, size] = [sum(name), sum(`${name}_total`)];
    return size ? total(title, format.bytes(used), `of ${format.bytes(size)}`, used / size) : none(title);
  };
  const cores = sum("cores");
  const busy = fresh.reduce((all, it) => all + valueOf(it, "cpu") * valueOf(it, "cores"), 0) / cores;
  const metered = having("power").length;
  const served = services.flatMap((it) => it.readings?.values.requests ?? []);
  const errors = services.reduce((all, it) => all + (it.readings?.values.errors ?? 0), 0);
  return h(
    "dl.totals",
    { class: boards.every((it) => it.stale) && "stale" },
    having("cpu").length && cores
      ? total("CPU", format.percent(busy), `of ${format.count(cores, "core")}`, busy)
      : none("CPU"),
    filled("Memory", "memory"),
    filled("Disk", "disk"),
    metered
      ? total(
          "Power",
          format.metric("power", sum("power")),
          metered < boards.length && `at ${metered} of ${boards.length} boards`,
        )
      : none("Power", "no board has a sensor"),
    served.length
      ? total(
          "Requests",
          format.metric(
            "requests",
            served.reduce((a, b) => a + b),
          ),
          errors ? `${format.metric("errors", errors)} fail` : "no errors",
        )
      : none("Requests", "no HTTP traffic"),
  );
}

/** If not all rows fit, those that need attention do. @template {{tone: Tone, suffers?: boolean}} T @param {T[]} rows */
function urgentFirst(rows) {
  const rank = (/** @type {T} */ it) => (it.suffers || it.tone === "bad" ? 0 : 1);
  return rows.length > ROWS_MAX ? [...rows].sort((a, b) => rank(a) - rank(b) || worstFirst(a, b)) : rows;
}

/** @param {unknown[]} rows @param {string} name */
function all(rows, name) {
  return rows.length > ROWS_MAX && more(`#/${name}`, `All ${rows.length} ${name}`);
}

/** @param {string} href @param {string} label */
function more(href, label) {
  return h("a.more", { href }, label, icon("arrow"));
}
