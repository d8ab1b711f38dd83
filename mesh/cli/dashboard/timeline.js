// The history of an instance on one time axis, on which the user chooses a second.

import { h } from "./dom.js";
import * as format from "./format.js";
import { redraw } from "./store.js";
import { button, muted } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Period, SavedStates } from "./types.js" */

/** @typedef {{at: number, kind: string}} Mark */

/** The lowest bar, as a share of the highest one. */
const BAR_HEIGHT_MIN = 0.08;

/** The chosen unix second of each instance. @type {Map<string, number>} */
const choices = new Map();

/**
 * @param {string} instance @param {SavedStates} all @param {number[]} backups Their times.
 * @param {(at: number) => Child} actionsFor
 */
export function timeline(instance, all, backups, actionsFor) {
  const periods = all.history ?? [];
  const now = Math.floor(Date.now() / 1000);
  const start = Math.min(now - 1, ...periods.map((it) => it.from));
  const chosen = choices.get(instance) ?? now;
  const choose = (/** @type {number} */ at) => {
    if (Number.isFinite(at)) choices.set(instance, Math.floor(at));
    redraw();
  };

  const share = (/** @type {number} */ at) => Math.min(1, Math.max(0, (at - start) / (now - start)));
  const marks = marksOf(all, backups).filter((it) => it.at >= start);
  const isCovered = periods.some(({ from, to }) => from <= chosen && chosen <= (to ?? now));
  return h(
    "div.timeline",
    h(
      "div.track",
      { "aria-hidden": "true" },
      periods.map(({ from, to }) => h("span.period", { vars: { from: share(from), to: share(to ?? now) } })),
      bars(periods, share),
      marks.map(({ at, kind }) => h("span.mark", { vars: { from: share(at) }, title: kind })),
    ),
    h("input", {
      type: "range",
      "aria-label": "Moment",
      "aria-valuetext": format.moment(chosen * 1000),
      min: start,
      max: now,
      value: String(chosen),
      oninput: (/** @type {{target: HTMLInputElement}} */ { target }) => choose(Number(target.value)),
    }),
    h("div.spread", muted(format.moment(start * 1000)), muted("now")),
    marks.length > 0 &&
      h(
        "div.actions",
        marks.map(({ at, kind }) =>
          button(`${kind} ${format.clock(at * 1000)}`, () => choose(at - 1), { kind: "small" }),
        ),
      ),
    h("div.actions", timeField(chosen, choose), actionsFor(chosen)),
    !isCovered && muted("The history lacks this second, so you get the nearest earlier data."),
  );
}

/** The height of a bar is the length of its log. @param {Period[]} periods @param {(at: number) => number} share */
function bars(periods, share) {
  const changes = periods.flatMap((it) => it.changes).filter((it) => it.bytes > 0);
  const most = Math.max(...changes.map((it) => it.bytes));
  return changes.map(({ from, to, bytes }) =>
    h("span.change", {
      vars: { from: share(from), to: share(to), height: Math.max(BAR_HEIGHT_MIN, bytes / most) },
      title: `${format.bytes(bytes)} of changes`,
    }),
  );
}

/** @param {SavedStates} all @param {number[]} backups @returns {Mark[]} */
function marksOf(all, backups) {
  const pinned = new Map(all.states.filter((it) => it.pinned).map((it) => [it.state, it]));
  /** @type {[string, {at: number | null}[] | undefined][]} */
  const kinds = [
    ["Update", all.before_updates],
    ["Failover", all.before_takeovers],
    ["Restore", all.rewinds],
    ["Checkpoint", [...pinned.values()]],
    ["Backup", backups.map((at) => ({ at }))],
  ];
  const marks = kinds.flatMap(([kind, events = []]) => events.map(({ at }) => ({ at: at ?? 0, kind })));
  return marks.sort((a, b) => a.at - b.at);
}

/** @param {number} at @param {(at: number) => void} choose */
function timeField(at, choose) {
  const local = new Date(at * 1000 - new Date(at * 1000).getTimezoneOffset() * 60_000);
  return h("input", {
    type: "datetime-local",
    "aria-label": "Date and time",
    step: 1,
    value: local.toISOString().slice(0, 19),
    // A field that shows the present would change while the user types.
    onfocus: () => choose(at),
    onchange: (/** @type {{target: HTMLInputElement}} */ { target }) => choose(new Date(target.value).getTime() / 1000),
  });
}
