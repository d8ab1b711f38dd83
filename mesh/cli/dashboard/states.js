// The data of a service: whether its copy starts, and the older states to which it can return.

import { url } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { confirm, give, orderButton } from "./orders.js";
import { load } from "./store.js";
import { table } from "./table.js";
import { badge, callout, empty, loaded, muted, options, prose, section } from "./widgets.js";

/** @import { Mesh, Placed, Service } from "./model.js" */
/** @import { SavedState, UndoState } from "./types.js" */
/** @import { Column } from "./table.js" */

/** A newer copy replaces a state of less than this age before anybody could restore it. */
const PASSING_MS = 60_000;

/** @param {Mesh} mesh @param {Service} service @param {string} name The instance whose states are listed. */
export function statesTab(mesh, { href, instances }, name) {
  const { instance, ordinal } = instances.find((it) => it.instance === name) ?? instances[0];
  const onchange = (/** @type {{target: HTMLSelectElement}} */ { target }) =>
    (location.hash = href + url`/states/${target.value}`);
  const choices = options(instances.map((it) => [it.instance, it.instance]));
  const picker = instances.length > 1 && h("select", { "aria-label": "Instance", value: instance, onchange }, choices);
  // Without its number, the name of the first instance is that of the whole service.
  const exact = instances.length > 1 && ordinal === 0 ? `${instance}.0` : instance;
  return [
    section(
      "Drills",
      muted("A standby starts its copy without a network, to prove that it works."),
      drills(mesh, instances),
    ),
    section("Older states", h("div.actions", picker, saveButton(exact)), states(exact)),
  ];
}

/** @param {Mesh} mesh @param {Placed[]} instances */
function drills({ boards }, instances) {
  const result = (/** @type {Placed} */ { drill }) => {
    if (!drill) return muted("no drill yet");
    if (!drill.fault) return badge({ label: "the copy works", tone: "good" });
    return [badge({ label: "failed", tone: "bad" }), h("span.why", prose(drill.fault))];
  };
  /** @type {Column<Placed>[]} */
  const columns = [
    { title: "Instance", cell: (it) => it.instance },
    { title: "Result", kind: "text", cell: result },
    { title: "Board", cell: ({ drill }) => boards.find((it) => it.node === drill?.node)?.name ?? muted("–") },
    { title: "When", cell: ({ drill }) => (drill ? format.ago(drill.at * 1000) : muted("–")) },
    { title: "Took", kind: "number", cell: ({ drill }) => (drill ? format.span(drill.took_ms / 1000) : muted("–")) },
  ];
  return table("Drills", columns, instances, (it) => it.instance);
}

/** @param {string} instance */
function saveButton(instance) {
  const save = () => give({ title: `Saving ${instance}`, path: url`/v1/services/${instance}/checkpoint` });
  return orderButton("Save a state now", save);
}

/** @param {string} instance */
function states(instance) {
  return loaded(
    load(url`/v1/states/${instance}`, 10_000),
    (/** @type {{states: SavedState[], silent: string[], before_updates?: UndoState[]}} */ all) => {
      const copies = (/** @type {SavedState} */ { state }) => all.states.filter((it) => it.state === state);
      const isPassing = (/** @type {SavedState} */ it) =>
        !copies(it).some((copy) => copy.pinned) && Math.abs(Date.now() - (it.at ?? 0) * 1000) < PASSING_MS;
      const restore = (/** @type {SavedState} */ it) =>
        isPassing(it)
          ? muted("current copy")
          : orderButton("Restore", () => askRestore(instance, it), { kind: "small", name: `Restore state ${it.state}` });
      /** @type {Column<SavedState>[]} */
      const columns = [
        { title: "State", cell: (it) => [it.state, copies(it).some((copy) => copy.pinned) && h("span.tag", "pinned")] },
        {
          title: "Saved",
          kind: "text",
          cell: ({ at }) => (at ? [format.moment(at * 1000), muted(` · ${format.ago(at * 1000)}`)] : "–"),
        },
        {
          title: "Kept on",
          cell: (it) =>
            copies(it)
              .map((copy) => copy.board)
              .sort(format.byName)
              .join(", "),
        },
        { title: "Restore", kind: "actions", cell: restore },
      ];
      const rows = all.states.filter((it) => copies(it)[0] === it);
      const kept = all.before_updates ?? [];
      return [
        all.silent.length > 0 && callout("off", `No answer from ${all.silent.join(", ")}: there may be more states.`),
        rows.length
          ? table(`States of ${instance}`, columns, rows, (it) => it.state)
          : !kept.length && empty("No state is kept", h("p", "The service has no data, or has not saved any yet.")),
        kept.length > 0 && beforeUpdates(kept),
      ];
    },
  );
}

/** @param {UndoState[]} kept */
function beforeUpdates(kept) {
  /** @type {Column<UndoState>[]} */
  const columns = [
    { title: "Before an update", cell: (it) => (it.revision ? `Data of revision ${it.revision}` : it.state) },
    { title: "Saved", kind: "text", cell: ({ at }) => format.moment(at * 1000) },
    { title: "Kept on", cell: (it) => it.boards.join(", ") },
  ];
  return table("States from before updates", columns, kept, (it) => it.state);
}

/** @param {string} instance @param {SavedState} saved */
function askRestore(instance, { state, at }) {
  const time = at ? ` from ${format.moment(at * 1000)}` : "";
  confirm({
    title: `Restore ${instance} to state ${state}?`,
    label: "Restore",
    isDangerous: true,
    body: () => [
      h("p", `The service starts again with its data${time}. It loses everything that it has written since then.`),
      h("p", prose("Its present files are set aside until `hedgerow prune` deletes them.")),
    ],
    order: () => ({ title: `Restoring ${instance}`, path: url`/v1/services/${instance}/restore`, body: { state } }),
  });
}
