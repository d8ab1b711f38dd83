// Tables. A column with a `rank` sorts the rows, the largest first.

import { h } from "./dom.js";
import { icon } from "./icons.js";
import { redraw } from "./store.js";
import { unseen } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: T) => Child} cell
 * @property {"number" | "meter" | "actions" | "text"} [kind]
 * @property {(row: T) => number | undefined} [rank]
 */

/** The title of the column by which each table is sorted. @type {Map<string, string>} */
const sortedBy = new Map();

/**
 * The first column names the row.
 * @template T
 * @param {string} label @param {Column<T>[]} columns @param {T[]} rows @param {(row: T) => string} keyOf
 * @param {number} [rowsMax] It applies after sorting.
 */
export function table(label, columns, rows, keyOf, rowsMax = Infinity) {
  const rank = columns.find((it) => it.title === sortedBy.get(label))?.rank;
  const sorted = rank ? [...rows].sort((a, b) => (rank(b) ?? -1) - (rank(a) ?? -1)) : rows;
  const cells = (/** @type {T} */ row) =>
    columns.map(({ title, cell, kind }, index) =>
      index ? h("td", { class: kind, "data-title": title }, cell(row)) : h("th", { scope: "row" }, cell(row)),
    );
  const head = h(
    "tr",
    columns.map((it) => header(label, it)),
  );
  const body = sorted.slice(0, rowsMax).map((row) => h("tr", { key: keyOf(row) }, cells(row)));
  return h("div.card.table", h("table", { "aria-label": label }, h("thead", head), h("tbody", body)));
}

/** @template T @param {string} label @param {Column<T>} column */
function header(label, { title, kind, rank }) {
  if (!rank) return h("th", { scope: "col", class: kind }, kind === "actions" ? unseen(title) : title);
  const isSorted = sortedBy.get(label) === title;
  const onclick = () => {
    sortedBy.set(label, isSorted ? "" : title);
    redraw();
  };
  const props = { scope: "col", class: kind, "aria-sort": isSorted ? "descending" : "none" };
  return h("th", props, h("button", { type: "button", title: `Sort by ${title}`, onclick }, title, icon("sort")));
}
