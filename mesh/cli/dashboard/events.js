// What has happened, newest first.

import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { redraw, store } from "./store.js";
import { button, empty, heading, loaded, matches, prose, search, segments } from "./widgets.js";

/** @import { IconName } from "./icons.js" */
/** @import { Mesh } from "./model.js" */
/** @import { MeshEvent } from "./types.js" */

const PAGE_ROWS = 100;
/** The kinds of events for each sign. Other kinds are notes. @type {[IconName, string][]} */
const SIGNS = [
  ["bad", "member-down failing drill-failed halted isolated copy-failed unable split-ran recovered-twice"],
  ["warn", "ended job-ended reverted stalled refused refused-by misbehaved orphaned revoked lagged not-scaled"],
  ["bad", "board-sick has-clone is-clone newer-data"],
  ["warn", "disk-failing went-back history-shortened"],
  ["good", "member-up cleared recovered admitted undrained"],
  ["leave", "drained member-left left power rebooting"],
  ["move", "taken-over moved"],
  ["master", "master-is"],
  ["plus", "ordered"],
  ["edit", "changed scaled scaling"],
  ["start", "resumed started"],
  ["stop", "stopped"],
  ["restart", "restored"],
  ["remove", "removed"],
];
const SIGN_OF = new Map(SIGNS.flatMap(([sign, kinds]) => kinds.split(" ").map((kind) => [kind, sign])));
/** @type {Record<string, (event: MeshEvent) => boolean>} */
const GROUPS = {
  All: () => true,
  Faults: (it) => it.event === "taken-over" || ["bad", "warn"].includes(SIGN_OF.get(it.event) ?? ""),
  Services: (it) => it.instance !== undefined,
  Boards: (it) => it.instance === undefined,
};

const filter = { text: "", group: "All", rows: PAGE_ROWS };

/** @param {Mesh} mesh */
export function eventsView({ status }) {
  const groups = Object.keys(GROUPS).map((it) => /** @type {[string, string]} */ ([it, it]));
  const actions = [
    search("Filter events", filter),
    segments("Show", groups, filter.group, (it) => (filter.group = it)),
  ];
  const more = () => {
    filter.rows += PAGE_ROWS;
    redraw();
  };
  const list = loaded({ data: store.events ?? undefined, error: store.eventsError }, (all) => {
    const shown = all.filter((it) => GROUPS[filter.group](it) && matches(filter, `${it.event} ${it.text}`));
    if (shown.length === 0) return empty(all.length ? "No event matches the filter" : "Nothing has happened yet");
    return [
      eventList(shown.slice(-filter.rows), true),
      shown.length > filter.rows && h("div", button("Show older events", more)),
    ];
  });
  return [heading({ title: "Events", below: `As ${status.name} saw them, in your local time`, actions }), list];
}

/** @param {MeshEvent[]} events Oldest first. @param {boolean} hasDays Whether each day has a title. */
export function eventList(events, hasDays) {
  let day = "";
  const items = [...events].reverse().map(({ at_ms: at, event, text }) => {
    const isNewDay = hasDays && day !== format.day(at);
    day = format.day(at);
    const time = h("time", { title: format.moment(at) }, hasDays ? format.clock(at) : format.ago(at));
    return [
      isNewDay ? [h("li.day", { key: day }, day)] : [],
      h(
        "li",
        { key: `${at} ${text}` },
        time,
        icon(SIGN_OF.get(event) ?? "note"),
        h("span", { title: text }, prose(format.withoutNumbers(text))),
        h("span.kind", event),
      ),
    ];
  });
  return h("ul.card.events", items);
}
