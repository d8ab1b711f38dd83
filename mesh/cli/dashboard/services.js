// The table of services: one row for each.

import { h } from "./dom.js";
import { runButton } from "./editor.js";
import { count } from "./format.js";
import { newerMark } from "./images.js";
import { openLink } from "./links.js";
import { protection, worstFirst } from "./model.js";
import { table } from "./table.js";
import { badge, empty, heading, matches, muted, reading, search, segments } from "./widgets.js";

/** @import { Board, Mesh, Placed, Service } from "./model.js" */
/** @import { Column } from "./table.js" */

const filter = { text: "", isTroubled: false };

/** @type {Column<Service>[]} */
const COLUMNS = [
  { title: "Service", cell: name },
  { title: "State", cell: state },
  { title: "Runs on", cell: (it) => boardsOf(it.instances) },
  { title: "Standby", cell: standby },
  figure("CPU", "cpu"),
  figure("Memory", "memory"),
];
/** @type {Column<Service>[]} */
const HTTP_COLUMNS = [figure("Requests", "requests"), figure("Latency p95", "latency_p95")];

/** @param {Mesh} mesh */
export function servicesView({ services }) {
  const shown = services.filter((it) => {
    const words = [it.name, it.label, ...it.instances.map(({ active, about }) => `${active} ${about}`)];
    return matches(filter, words.join(" ")) && (!filter.isTroubled || it.tone === "bad" || it.suffers);
  });
  /** @type {[boolean, string][]} */
  const kinds = [
    [false, "All"],
    [true, "With problems"],
  ];
  const actions = [
    search("Filter services", filter),
    segments("Show", kinds, filter.isTroubled, (it) => (filter.isTroubled = it)),
  ];
  const instances = services.flatMap((it) => it.instances).length;
  return [
    heading({
      title: "Services",
      below: `${count(services.length, "service")}, ${count(instances, "instance")}`,
      actions,
    }),
    shown.length || !services.length ? serviceTable(shown) : empty("No service matches the filter"),
  ];
}

/** @param {string} title @param {string} metric @returns {Column<Service>} */
function figure(title, metric) {
  return { title, kind: "number", cell: (it) => reading(it, metric), rank: (it) => it.readings?.values[metric] };
}

/** @param {Service[]} services @param {number} [rowsMax] */
export function serviceTable(services, rowsMax) {
  if (services.length === 0) {
    const text = h(
      "p",
      "Paste a compose file. Hedgerow picks a board for it, and keeps a copy of its data on another.",
    );
    return empty("Nothing runs yet", text, runButton("Run your first service"));
  }
  const hasHttp = services.some((it) => it.readings?.values.requests !== undefined);
  return table("Services", hasHttp ? [...COLUMNS, ...HTTP_COLUMNS] : COLUMNS, services, (it) => it.name, rowsMax);
}

/** @param {Board | undefined} board @param {string} name Stands in for a board that is no member. */
export function boardLink(board, name) {
  return board ? h("a.plain", { href: board.href }, board.name) : name || "–";
}

/** The standby of one instance, and its state unless it is ready. @param {Placed} placed */
export function standbyOf(placed) {
  if (placed.isEverywhere) return muted("needs none");
  const state = protection(placed);
  if (!placed.standby) return state.tone === "off" ? muted(state.label) : badge(state);
  return h("span.pair", boardLink(placed.spare, placed.standby), state.tone !== "good" && badge(state));
}

/** @param {Service} service */
function name(service) {
  const { name, href, instances } = service;
  const { job, about } = instances[0];
  const tag = job ? "job" : instances.length > 1 && `× ${instances.length}`;
  const marks = [openLink(service), tag && h("span.tag", tag), newerMark(service)];
  return [h("a", { href }, name), marks, about && h("span.about", { title: about }, about)];
}

/** A service can run although a problem names it. @param {Service} service */
function state(service) {
  return [badge(service), service.tone !== "bad" && service.suffers && h("span.tag.bad", "problem")];
}

/** @param {Placed[]} instances */
function boardsOf(instances) {
  if (instances[0].isEverywhere) return "every board";
  const distinct = [...new Map(instances.map((it) => [it.on?.node, it])).values()];
  if (distinct.length > 3) return count(distinct.length, "board");
  return distinct.map((it, index) => [index > 0 && ", ", boardLink(it.on, it.active)]);
}

/** @param {Service} service */
function standby({ instances }) {
  if (instances.length === 1) return standbyOf(instances[0]);
  const states = instances.map(protection).sort(worstFirst);
  const ready = states.filter((it) => it.tone === "good").length;
  if (states.every((it) => it.tone === "off")) return muted("no standby");
  const label = `${ready} of ${states.length} ready`;
  return ready === states.length ? label : badge({ label, tone: "warn" });
}
