// The table of boards: one row for each.

import { h } from "./dom.js";
import * as format from "./format.js";
import { confirm, orderButton } from "./orders.js";
import { load } from "./store.js";
import { addBoardButton } from "./ticket.js";
import { table } from "./table.js";
import { badge, bar, empty, heading, loaded, matches, muted, prose, reading, search } from "./widgets.js";

/** @import { Board, Mesh } from "./model.js" */
/** @import { Column } from "./table.js" */

const filter = { text: "" };

/** @param {string} name */
const valueOf = (name) => (/** @type {Board} */ board) => board.readings?.values[name];
/** @param {string} name */
const shareOf = (name) => (/** @type {Board} */ board) =>
  (valueOf(name)(board) ?? 0) / (valueOf(`${name}_total`)(board) || 1);

/** @type {Column<Board>[]} */
const COLUMNS = [
  { title: "Board", cell: (it) => [h("a", { href: it.href }, it.name), it.role && h("span.tag", it.role)] },
  { title: "State", cell: state },
  { title: "CPU", kind: "meter", cell: (it) => reading(it, "cpu", meter), rank: valueOf("cpu") },
  { title: "Memory", kind: "meter", cell: (it) => filled(it, "memory"), rank: shareOf("memory") },
  { title: "Disk", kind: "meter", cell: (it) => filled(it, "disk"), rank: shareOf("disk") },
  { title: "Card", cell: (it) => h("span", { title: it.card.why || null }, badge(it.card)) },
  { title: "Temperature", kind: "number", cell: temperature, rank: valueOf("temperature") },
  { title: "Power", kind: "number", cell: (it) => reading(it, "power"), rank: valueOf("power") },
  { title: "Runs", kind: "number", cell: (it) => it.runs.length },
];

/** @param {Mesh} mesh */
export function boardsView({ boards }) {
  const shown = boards.filter((it) => matches(filter, `${it.name} ${it.label} ${it.role}`));
  const actions = [
    search("Filter boards", filter),
    orderButton("Rebalance", rebalance, { icon: "move" }),
    addBoardButton(),
  ];
  const up = boards.filter((it) => it.state === "up").length;
  const asleep = boards.filter((it) => it.state === "asleep").length;
  const below = `${up} of ${boards.length} up${asleep ? `, ${asleep} asleep` : ""}`;
  return [
    heading({ title: "Boards", below, actions }),
    shown.length ? boardTable(shown) : empty("No board matches the filter"),
  ];
}

/** @param {Board[]} boards @param {number} [rowsMax] */
export function boardTable(boards, rowsMax) {
  return table("Boards", COLUMNS, boards, (it) => it.node, rowsMax);
}

/** @param {Board} board */
function state(board) {
  const age = board.readings?.stale && board.readings.age_ms;
  return [badge(board), age ? h("span.aside", `figures ${format.span(Math.round(age / 1000))} old`) : null];
}

/** @param {number} share */
function meter(share) {
  return [h("span.share", format.percent(share)), bar(share)];
}

/** @param {Board} board @param {string} name */
function filled(board, name) {
  const size = board.readings?.values[`${name}_total`];
  return reading(board, name, (used) =>
    size ? [meter(used / size), h("span.size", format.bytes(size))] : format.bytes(used),
  );
}

/** @param {Board} board */
function temperature(board) {
  return [board.readings?.values.throttled ? h("span.tag.warn", "throttled") : null, reading(board, "temperature")];
}

function rebalance() {
  const plan = (/** @type {{instance: string, from: string, to: string, why: string}[]} */ moves) => {
    const items = moves.map((it) =>
      h("li", h("strong", it.instance), ` from ${it.from} to ${it.to} `, muted(prose(it.why))),
    );
    return moves.length ? h("ul.sentences", items) : h("p", "The services are well spread. Nothing would move.");
  };
  confirm({
    title: "Rebalance the mesh?",
    label: "Rebalance",
    body: () => [
      h("p", "Services move one after the other. Each one pauses during its move."),
      loaded(load("/v1/moves", 5000), plan),
    ],
    order: () => ({ title: "Rebalancing", path: "/v1/rebalance" }),
  });
}
