// The picture of the mesh: boards, the paths to them, and who runs and stands by for what.
// A few boards stand in a row with a wire to each. More boards are grouped by their path.

import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { pathLabel, protection } from "./model.js";
import { redraw, store } from "./store.js";
import { badge, prose, section, unseen } from "./widgets.js";

/** @import { View } from "./dom.js" */
/** @import { Board, Mesh, Placed } from "./model.js" */

const WIRED_BOARDS_MAX = 5;
/** With more than these, an instance is a leaf without its name. */
const NAMED_BOARDS_MAX = 12;
const NAMED_INSTANCES_MAX = 48;
const MOVES_SHOWN_MAX = 3;
const FLIGHT_MS = 900;
const calm = matchMedia("(prefers-reduced-motion: reduce)");

/** The instance under the pointer or the focus. */
let pointed = "";
/** Where each instance was drawn last. @type {Map<string, {board: string, x: number, y: number}>} */
let places = new Map();
let arrangement = "";
/** The path of each board when it was up last. @type {Map<string, string>} */
const lastPaths = new Map();

/** @param {Mesh} mesh */
export function picture(mesh) {
  const { boards, status } = mesh;
  const isDense = boards.length > NAMED_BOARDS_MAX || status.workloads.length > NAMED_INSTANCES_MAX;
  const content = boards.length <= WIRED_BOARDS_MAX ? row(boards, isDense) : tree(boards, isDense);
  const now = status.workloads.map((it) => it.instance + it.active + it.state).join();
  const props = {
    class: isDense && "dense",
    mounted: () => {
      places.clear();
      arrangement = "";
    },
    updated: (/** @type {HTMLElement} */ root) => {
      const layout = `${root.offsetWidth} ${now}`;
      if (layout !== arrangement) fly(root);
      arrangement = layout;
    },
  };
  return section("Mesh", legend(isDense), h("div.card.picture", props, content, caption(mesh)));
}

/** @param {boolean} isDense */
function legend(isDense) {
  const items = [
    ...(isDense
      ? [
          [icon("master"), "master"],
          [icon("voter"), "voter"],
        ]
      : []),
    [h("i.leaf.good"), "runs"],
    [h("i.leaf.spare.good"), "stands by"],
    [h("i.stroke"), "direct"],
    [h("i.stroke.relayed"), "relayed"],
  ];
  return h(
    "div.legend",
    { "aria-hidden": "true" },
    items.map((item) => h("span", item)),
  );
}

/** @param {string} path */
function kindOf(path) {
  return path === "" ? "unlinked" : path.startsWith("relay") ? "relayed" : "direct";
}

/** @param {Board} board */
function pathText(board) {
  const hasTime = board.rtt_us !== null && board.path !== "" && !board.me;
  return pathLabel(board.path) + (hasTime ? ` · ${format.span((board.rtt_us ?? 0) / 1e6)}` : "");
}

/** @param {Board[]} boards @param {boolean} isDense */
function row(boards, isDense) {
  const home = boards.findIndex((it) => it.me);
  const wires = boards.map((board, index) => {
    const vars = { from: Math.min(home, index), length: Math.abs(index - home) };
    const kind = ["down", "asleep"].includes(board.state) ? "cut" : kindOf(board.path);
    const props = { key: board.node, class: `${kind} ${index < home ? "left" : "right"}`, vars };
    return index !== home && h("div.wire", props, h("span", pathText(board)));
  });
  const vars = { count: boards.length, levels: Math.max(home, boards.length - 1 - home) };
  const tiles = h(
    "ul.tiles",
    boards.map((it) => tile(it, isDense)),
  );
  return h("div.wired", { vars }, boards.length > 1 && h("div.wires", { "aria-hidden": "true" }, wires), tiles);
}

/** @param {Board[]} boards @param {boolean} isDense */
function tree(boards, isDense) {
  const rank = (/** @type {string} */ path) =>
    path === "lan" ? -1 : ["direct", "relayed", "unlinked"].indexOf(kindOf(path));
  // A board stays in its group while it is down, so that its death does not shuffle the picture.
  for (const board of boards) if (board.state === "up") lastPaths.set(board.node, board.me ? "lan" : board.path);
  const groupOf = (/** @type {Board} */ board) => lastPaths.get(board.node) ?? "";
  const paths = [...new Set(boards.map(groupOf))].sort((a, b) => rank(a) - rank(b) || format.byName(a, b));
  const home = boards.find((it) => it.me)?.name ?? "this board";
  const branches = paths.map((path) => {
    const members = boards.filter((it) => groupOf(it) === path);
    const title = { lan: `In the network of ${home}`, "": `No open link to ${home}` }[path] ?? pathLabel(path);
    const label = h("h3", format.capital(title), h("span.muted", format.count(members.length, "board")));

    return h(
      "div.branch",
      { key: path, class: kindOf(path) },
      label,
      h(
        "ul.tiles",
        members.map((it) => tile(it, isDense)),
      ),
    );
  });
  return h("div.tree", branches);
}

/** @param {Board} board @param {boolean} isDense */
function tile(board, isDense) {
  const role =
    board.role && h("span.role", { class: board.role, title: board.role }, icon(board.role), h("span", board.role));
  const state = board.label === "up" ? unseen("up") : badge(board);
  const name = h("a", { href: board.href, title: board.name }, board.name);
  const head = h(
    "div.tile-head",
    h("span.tile-name", name, board.me && !isDense && h("span.tag", "this board")),
    role,
    state,
  );
  const path = !board.me && h("p.tile-path", pathText(board));
  const isPointed = [...board.runs, ...board.standsBy].some((it) => it.instance === pointed);
  const props = { key: board.node, class: `is-${board.tone}${isPointed ? " pointed" : ""}` };
  const runs = board.runs.map((it) => chip(it, board, false, isDense));
  const spares = board.standsBy.map((it) => chip(it, board, true, isDense));
  if (isDense) {
    const names = (/** @type {Placed[]} */ list) => list.map((it) => it.instance).join(", ") || "nothing";
    const text = unseen(`Runs ${names(board.runs)}. Stands by for ${names(board.standsBy)}.`);
    return h(
      "li.tile",
      props,
      head,
      path,
      text,
      h("div.leaves", { "aria-hidden": "true" }, h("div.chips", runs), h("div.chips", spares)),
    );
  }
  const group = (/** @type {string} */ title, /** @type {View[]} */ chips) =>
    chips.length > 0 && h("div.tile-group", h("p", title), h("div.chips", chips));
  const note =
    (board.why || runs.length + spares.length === 0) &&
    h("p.tile-note", prose(format.capital(board.why || "nothing runs here")));
  return h("li.tile", props, head, path, note, group("Runs", runs), group("Stands by for", spares));
}

/** @param {Placed} placed @param {Board} board @param {boolean} isSpare @param {boolean} isDense */
function chip(placed, board, isSpare, isDense) {
  const { instance } = placed;
  const { tone, label } = isSpare ? protection(placed) : placed;
  const point = (/** @type {string} */ name) => () => {
    pointed = name;
    redraw();
  };
  const props = {
    key: `${isSpare} ${instance}`,
    href: placed.href,
    class: [
      tone,
      isSpare && "spare",
      pointed === instance && "pointed",
      !isSpare && store.moves.has(instance) && "moved",
    ]
      .filter(Boolean)
      .join(" "),
    tabindex: isDense ? -1 : null,
    title: isDense ? `${instance}: ${label}` : null,
    "data-instance": isSpare ? null : instance,
    "data-board": board.node,
    onpointerenter: point(instance),
    onpointerleave: point(""),
    onfocus: point(instance),
    onblur: point(""),
  };
  const leaf = h("i.leaf", { class: `${tone}${isSpare ? " spare" : ""}` });
  return h("a.chip", props, leaf, !isDense && [h("span", instance), tone !== "good" && h("em", ` ${label}`)]);
}

/** @param {Mesh} mesh */
function caption({ services, status }) {
  const placed = services.flatMap((it) => it.instances).find((it) => it.instance === pointed);
  if (placed) {
    const spare = placed.standby ? `${placed.standby} stands by: ${protection(placed).label}.` : "No board stands by.";
    return h("p.caption", h("span", h("strong", placed.instance), ` is ${placed.label} on ${placed.active}. ${spare}`));
  }
  const moves = [...store.moves].sort(([, a], [, b]) => b.at - a.at);
  const lines = moves.slice(0, MOVES_SHOWN_MAX).map(([name, { from, to, at }]) => {
    return h(
      "span.move",
      icon("move"),
      h("span", h("strong", name), ` moved from ${from} to ${to}, ${format.ago(at)}`),
    );
  });
  const more = moves.length > lines.length && h("span", `and ${moves.length - lines.length} more`);
  const names = services.filter((it) => it.instances[0].isEverywhere).map((it) => it.name);
  const everywhere = names.length > 0 && h("span", "On every board that fits: ", h("strong", names.join(", ")));
  return h("p.caption", lines, more, moves.length === 0 && h("span", `Paths as ${status.name} sees them.`), everywhere);
}

/** Lets each instance that has changed its board fly there from its old place. @param {HTMLElement} root */
function fly(root) {
  const [before, origin] = [places, root.getBoundingClientRect()];
  places = new Map();
  for (const chip of root.querySelectorAll("a")) {
    const { instance, board = "" } = chip.dataset;
    if (!instance) continue;
    const box = chip.getBoundingClientRect();
    const [old, x, y] = [before.get(instance), box.x - origin.x, box.y - origin.y];
    places.set(instance, { board, x, y });
    if (!old || old.board === board || calm.matches) continue;
    const frames = { translate: [`${old.x - x}px ${old.y - y}px`, "0 0"], scale: [1, 1.25, 1], zIndex: [2, 2] };
    chip.animate(frames, { duration: FLIGHT_MS, easing: "cubic-bezier(.5, 0, .2, 1)" });
  }
}

addEventListener("hashchange", () => (pointed = ""));
