// One board: its warnings, charts, capacity, and what it runs.

import { url } from "./api.js";
import { chartSection } from "./chart.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { isAboutBoard, pathLabel, protection } from "./model.js";
import { confirm, give, orderButton } from "./orders.js";
import { problemList } from "./problems.js";
import { boardLink, standbyOf } from "./services.js";
import { load } from "./store.js";
import { table } from "./table.js";
import { badge, callout, empty, facts, heading, loaded, muted, prose, reading, section } from "./widgets.js";

/** @import { Chart } from "./chart.js" */
/** @import { Board, Mesh, Placed } from "./model.js" */
/** @import { Column } from "./table.js" */

/** @param {Mesh} mesh @param {string} name Or its id. */
export function boardView(mesh, name) {
  const above = h("a.crumb", { href: "#/boards" }, "Boards");
  const board = mesh.boards.find((it) => it.node === name) ?? mesh.boards.find((it) => it.name === name);
  if (!board)
    return [heading({ title: name, above }), empty("This board is not in the mesh", h("p", "It may have left."))];
  const beside = [badge(board), board.role && h("span.tag", board.role)];
  const problems = problemList(mesh, (it) => isAboutBoard(it, board));
  const runs = board.runs.length ? format.count(board.runs.length, "instance") : "no instance";
  const below = `Runs ${runs}, stands by for ${board.standsBy.length || "none"}`;
  return [
    heading({ title: board.name, above, beside, below, actions: actions(board) }),
    problems && h("div.card", problems),
    warnings(board),
    chartSection(url`board=${board.node}`, board, charts(board)),
    section("Card", null, card(board)),
    board.runs.length > 0 && section("Runs", null, running(board)),
    board.standsBy.length > 0 && section("Stands by for", null, standing(board)),
    following(mesh, board),
    h(
      "div.columns",
      { key: "details" },
      section("Capacity", null, capacity(board)),
      section("Details", null, details(board)),
    ),
  ];
}

/** @param {Board} board */
function actions({ name, node, isDrained, state, label }) {
  const path = url`/v1/boards/${node}`;
  const drain = () =>
    confirm({
      title: `Drain ${name}?`,
      label: "Drain",
      body: () => h("p", "Its services move to other boards, and so does its vote if a board is free. Then you can switch it off."),
      order: () => ({ title: `Draining ${name}`, path: `${path}/drain` }),
    });
  const forget = () =>
    confirm({
      title: `Forget ${name}?`,
      leadsTo: "#/boards",
      label: "Forget",
      isDangerous: true,
      body: () =>
        h("p", "Do this only if the board is gone permanently. Data that only this board has is lost to the mesh."),
      order: () => ({ title: `Forgetting ${name}`, path: `${path}/forget` }),
    });
  const undrain = () => give({ title: `Undraining ${name}`, path: `${path}/undrain` });
  const wake = () => give({ title: `Waking ${name}`, path: `${path}/wake` });
  return [
    state === "asleep" && orderButton("Wake", wake, { icon: "start" }),
    isDrained ? orderButton("Undrain", undrain, { icon: "start" }) : orderButton("Drain", drain, { icon: "leave" }),
    label === "down" && orderButton("Forget", forget, { icon: "remove", kind: "danger" }),
  ];
}

/** @param {Board} board */
function warnings({ readings }) {
  if (readings?.stale) {
    const age =
      readings.age_ms === null
        ? "There are no figures"
        : `The figures are ${format.span(Math.round(readings.age_ms / 1000))} old`;
    return callout("warn", `${age}: `, prose(readings.stale));
  }
  return readings?.values.throttled
    ? callout("warn", "The processor is throttled. Check its cooling and its power supply.")
    : null;
}

/** @param {Board} board @returns {Chart[]} */
function charts({ readings }) {
  const { cores, memory_total: memory, disk_total: disk } = readings?.values ?? {};
  return [
    { title: "CPU", lines: [["cpu"]], top: 1, note: cores ? `of ${format.count(cores, "core")}` : "" },
    { title: "Memory", lines: [["memory"]], top: memory, note: memory ? `of ${format.bytes(memory)}` : "" },
    { title: "Disk", lines: [["disk"]], top: disk, note: disk ? `of ${format.bytes(disk)}` : "" },
    {
      title: "Network",
      lines: [
        ["network_in", "in"],
        ["network_out", "out"],
      ],
    },
    { title: "Disk writes", lines: [["disk_write"]] },
    { title: "Temperature", lines: [["temperature"]], top: 100 },
    { title: "Frequency", lines: [["frequency"]] },
    { title: "Power", lines: [["power"]] },
  ];
}

/** The SD card or disk. @param {Board} board */
function card(board) {
  return facts([
    ["Health", [badge(board.card), board.card.why && h("span.why", prose(board.card.why))]],
    ["Errors", reading(board, "disk_errors")],
    ["Time for a request", reading(board, "disk_latency", (it) => (it ? format.span(it) : "idle"))],
    ["Written since boot", reading(board, "disk_written")],
  ]);
}

/** @param {Board} board */
function running(board) {
  const measured = (/** @type {Placed} */ it) => ({
    readings: board.readings?.instances[it.instance],
    stale: board.stale,
  });
  /** @type {Column<Placed>[]} */
  const columns = [
    { title: "Instance", cell: (it) => h("a", { href: it.href }, it.instance) },
    { title: "State", cell: badge },
    { title: "Standby", cell: standbyOf },
    { title: "CPU", kind: "number", cell: (it) => reading(measured(it), "cpu") },
    { title: "Memory", kind: "number", cell: (it) => reading(measured(it), "memory") },
  ];
  return table("Runs", columns, board.runs, (it) => it.instance);
}

/** @param {Board} board */
function standing(board) {
  const measured = (/** @type {Placed} */ it) => ({
    readings: it.on?.readings?.instances[it.instance],
    stale: it.on?.stale ?? "",
  });
  /** @type {Column<Placed>[]} */
  const columns = [
    { title: "Instance", cell: (it) => h("a", { href: it.href }, it.instance) },
    { title: "Copy", cell: (it) => badge(protection(it)) },
    { title: "Runs on", cell: (it) => boardLink(it.on, it.active) },
    { title: "Age of the copy", kind: "number", cell: (it) => reading(measured(it), "copy_age") },
  ];
  return table("Stands by for", columns, board.standsBy, (it) => it.instance);
}

/** The instances of which the board has the third copy. @param {Mesh} mesh @param {Board} board */
function following({ status: { followers = {} }, services }, board) {
  const instances = services.flatMap((it) => it.instances).filter((it) => followers[it.instance]?.node === board.node);
  const lag = (/** @type {Placed} */ { on, instance }) =>
    reading({ readings: on?.readings?.instances[instance], stale: on?.stale ?? "" }, "follower_lag");
  /** @type {Column<Placed>[]} */
  const columns = [
    { title: "Instance", cell: (it) => h("a", { href: it.href }, it.instance) },
    { title: "State", cell: badge },
    { title: "Runs on", cell: (it) => boardLink(it.on, it.active) },
    { title: "Lag", kind: "number", cell: lag },
  ];
  return instances.length > 0 && section("Follower of", null, table("Follower of", columns, instances, (it) => it.instance));
}

/** What fills the memory, and what the board itself says. @param {Board} board */
function capacity(board) {
  const isInDetails = (/** @type {string} */ text) => [board.node, ...board.addresses].some((it) => text.includes(it));
  const findings = loaded(load(url`/v1/why/${board.node}`, 10_000), (/** @type {{findings: string[]}} */ why) =>
    h(
      "ul.sentences",
      why.findings.filter((it) => !isInDetails(it)).map((it) => h("li", prose(format.capital(it)))),
    ),
  );
  return h("div.card.padded.stack", memoryBar(board), findings);
}

/** @param {Board} board */
function memoryBar({ readings, stale }) {
  const { memory, memory_total: size } = readings?.values ?? {};
  if (!readings || memory === undefined || !size) return null;
  const own = Object.values(readings.instances).reduce((sum, it) => sum + (it.values.memory ?? 0), 0);
  const parts = Object.entries({ services: own, other: Math.max(memory - own, 0), free: size - memory });
  const blocks = parts.map(([name, amount]) => h(`i.part.${name}`, { vars: { share: amount / size } }));
  const keys = parts.map(([name, amount]) =>
    h("span", h(`i.part.${name}`), `${format.capital(name)} `, h("b.reading", format.bytes(amount))),
  );
  return h("div", { class: stale && "stale" }, h("div.parts", blocks), h("p.legend", "Memory", keys));
}

/** @param {Board} board */
function details(board) {
  const trip = board.rtt_us !== null && board.path !== "" && muted(` · round trip ${format.span(board.rtt_us / 1e6)}`);
  const sensor = (/** @type {string} */ name) => {
    const reason = board.readings?.missing[name];
    return reason ? muted(prose(reason)) : reading(board, name);
  };
  return facts([
    ["Path", [pathLabel(board.path), trip]],
    board.power ? ["Power", prose(`It ${board.power.why}`)] : undefined,
    ["Version", board.version],
    ["Class", board.class.toLowerCase()],
    ["Throttled", sensor("throttled")],
    ["Addresses", board.addresses.map((it) => h("code.block", it))],
    ["Id", h("code.block", board.node)],
  ]);
}
