// One service: its heading, its tabs, and the first tab with instances, containers, charts and routing.

import { url } from "./api.js";
import { chartSection } from "./chart.js";
import { h } from "./dom.js";
import { eventList } from "./events.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { imageTools, newerMark, updateOffers } from "./images.js";
import { openButtons } from "./links.js";
import { logsTab } from "./logs.js";
import { isAboutService, toneOf } from "./model.js";
import { problemList } from "./problems.js";
import { fileTab, historyTab } from "./revisions.js";
import { routing } from "./routing.js";
import { serviceActions } from "./service-actions.js";
import { boardLink, standbyOf } from "./services.js";
import { statesTab } from "./states.js";
import { load, store } from "./store.js";
import { table } from "./table.js";
import { withoutAdvice } from "./undo.js";
import { volumesTab } from "./volumes.js";
import { badge, bind, callout, empty, facts, heading, muted, options, prose, reading, section } from "./widgets.js";

/** @import { Chart } from "./chart.js" */
/** @import { Mesh, Placed, Service } from "./model.js" */
/** @import { Container, Detail, Job, Scaling } from "./types.js" */
/** @import { Column } from "./table.js" */

/** @typedef {{placed: Placed, container: Container}} ContainerRow */

const TABS = { "": "Summary", logs: "Logs", volumes: "Volumes", file: "File", history: "History", states: "Backups" };
const DATA_TABS = ["volumes", "states"];
const EVENTS_MAX = 6;
/** @type {Chart[]} */
const CHARTS = [
  { title: "CPU", note: "of one core", lines: [["cpu"]] },
  { title: "Memory", lines: [["memory"]] },
  {
    title: "Requests",
    lines: [
      ["requests", "all"],
      ["errors", "errors"],
    ],
  },
  {
    title: "Latency",
    lines: [
      ["latency_p50", "p50"],
      ["latency_p95", "p95"],
      ["latency_p99", "p99"],
    ],
  },
  { title: "Connections", lines: [["connections"]] },
  { title: "Age of the copy", lines: [["copy_age"]] },
  { title: "Lag of the follower", lines: [["follower_lag"]] },
];

const charted = { container: "" };

/**
 * @param {Mesh} mesh
 * @param {string} name
 * @param {string} tab
 * @param {string[]} items The container, revision, instance or folder that the tab shows.
 */
export function serviceView(mesh, name, tab, items) {
  const [item = ""] = items;
  const above = h("a.crumb", { href: "#/services" }, "Services");
  const service = mesh.services.find((it) => it.name === name);
  if (!service)
    return [
      heading({ title: name, above }),
      empty("This service is not in the mesh", h("p", "It may have been removed.")),
    ];
  const answer = load(url`/v1/details?service=${name}`, 3000);
  /** @type {Record<string, Detail>} */
  const details = answer.data ?? {};
  const rows = placedHere(mesh, service).flatMap((placed) =>
    (details[placed.instance]?.containers ?? []).map((container) => ({ placed, container })),
  );
  const containers = [...new Set(rows.map((it) => it.container.name))];
  const tabs = Object.entries(TABS).filter(([path]) => !DATA_TABS.includes(path) || !service.instances[0].isEverywhere);
  const links = tabs.map(([path, title]) =>
    h(
      "a",
      { href: path ? `${service.href}/${path}` : service.href, "aria-current": path === tab ? "page" : null },
      title,
    ),
  );
  const content = () => {
    if (tab === "logs") return logsTab(service, containers, item);
    if (tab === "volumes") return volumesTab(service, items);
    if (tab === "file") return fileTab(service, item);
    if (tab === "history") return historyTab(service, item);
    if (tab === "states") return statesTab(mesh, service, item);
    const isOld = answer.error !== "" && !store.broken;
    return [
      isOld && callout("warn", "Containers, uptimes and restarts may be out of date: ", prose(answer.error)),
      summary(mesh, service, details, rows),
    ];
  };
  const problems = problemList(mesh, (it) => isAboutService(it, service));
  const head = heading({
    title: name,
    above,
    beside: badge(service),
    below: subtitle(service),
    actions: [openButtons(service), serviceActions(mesh, service)],
  });
  return [
    h("div.stack", head, problems && h("div.card", problems), h("nav.tabs", { "aria-label": "Service" }, links)),
    h("div.view", { key: tab }, content()),
  ];
}

/** @param {Service} service */
function subtitle({ instances: [{ about, published = [], bound = [], addresses = [] }] }) {
  const values = (/** @type {string[]} */ pairs) => pairs.map((it) => it.slice(it.indexOf("=") + 1));
  // A service with an address may share its port with another service, and then answers only at that address.
  const where = addresses.length > 0 ? "" : " on every board";
  const ports =
    published.length > 0 && `${published.length > 1 ? "Ports" : "Port"} ${values(published).join(", ")}${where}`;
  return [about, ports, ...values(bound), ...addresses].filter(Boolean).join(" · ");
}

/** @param {Mesh} mesh @param {Service} service @param {Record<string, Detail>} details @param {ContainerRow[]} rows */
function summary(mesh, service, details, rows) {
  const { job, scaling, update } = service.instances[0];
  const isOwn = (/** @type {string | undefined} */ name) => service.instances.some((it) => it.instance === name);
  const events = (store.events ?? []).filter((it) => isOwn(it.instance)).slice(-EVENTS_MAX);
  const uncopied = mesh.status.not_copied?.[service.name];
  return [
    update === "on-trial" &&
      callout("busy", "A new version is on trial. If it fails its health check, the old one runs again."),
    updateOffers(service),
    uncopied
      ? callout("off", "No standby has a copy of these paths of the board: ", h("code", uncopied.join(", ")))
      : null,
    job && section("Job", null, jobFacts(job)),
    scaling && section("Scaling", null, scalingFacts(scaling)),
    section("Instances", null, instanceTable(mesh, placedHere(mesh, service), details)),
    service.instances[0].isEverywhere &&
      callout("off", `It runs on every board that fits. The tables show ${mesh.status.name}, and the charts all boards.`),
    rows.length > 0 && section("Containers", imageTools(service), containerTable(service, rows)),
    charts(service, rows),
    routing(service),
    events.length > 0 && section("Latest events", null, eventList(events, false)),
  ];
}

/** @param {number | null | undefined} ms */
const uptime = (ms) => (typeof ms === "number" ? format.span(Math.round(ms / 1000)) : muted("–"));

/** @param {Placed} placed @param {string} [container] */
function measured({ on, instance }, container) {
  const readings = on?.readings?.instances[instance];
  return { readings: container ? readings?.containers[container] : readings, stale: on?.stale ?? "" };
}

/** What the death of its board would lose now: the age of the copy, unless fsyncs reach the standby. @param {Placed} placed */
function loss(placed) {
  const fsync = placed.state === "running" ? placed.fsync : "";
  if (fsync === "protected") return h("span", { title: "Each answered fsync is on the standby." }, "no fsynced write");
  if (fsync === "unprotected") return badge({ label: "unprotected", tone: "warn" });
  if (fsync === "waiting") return badge({ label: "fsyncs wait", tone: "bad" });
  return reading(measured(placed), "copy_age");
}

/** Of a service that runs everywhere, a board reports its own instance. @param {Mesh} mesh @param {Service} service */
function placedHere({ boards }, { instances }) {
  return instances.map((it) => (it.isEverywhere ? { ...it, on: boards.find((board) => board.me) } : it));
}

/** @param {Mesh} mesh @param {Placed[]} instances @returns {Column<Placed>[]} */
function followerColumns({ status: { followers = {} }, boards }, instances) {
  const link = (/** @type {Placed} */ { instance }) => {
    const follower = followers[instance];
    const board = boards.find((it) => it.node === follower?.node);
    return follower ? boardLink(board, follower.board) : muted("–");
  };
  if (!instances.some((it) => followers[it.instance])) return [];
  return [
    { title: "Follower", cell: link },
    { title: "Its lag", kind: "number", cell: (it) => reading(measured(it), "follower_lag") },
  ];
}

/** Why an instance is as it is, unless the problems above the table say that. @param {Mesh} mesh @param {Placed} placed */
function reason({ problems, notices }, { instance, why }) {
  // Replicas that fail share one entry, which has the reason of only one of them.
  const failsAlone = problems.some((it) => it.code === "service-failing" && it.instances.join() === instance);
  const isTold = failsAlone || [...problems, ...notices].some((it) => it.text === why);
  return why && !isTold && h("span.why", prose(withoutAdvice(why)));
}

/** @param {Mesh} mesh @param {Placed[]} instances @param {Record<string, Detail>} details */
function instanceTable(mesh, instances, details) {
  // Each run of a job is a start.
  const restarts = (/** @type {Placed} */ it) => (it.job ? null : details[it.instance]?.restarts) ?? muted("–");
  /** @type {Column<Placed>[]} */
  const columns = [
    { title: "Instance", cell: (it) => [it.instance, reason(mesh, it)] },
    { title: "State", cell: badge },
    { title: "Runs on", cell: (it) => boardLink(it.on, it.active) },
    { title: "Standby", cell: standbyOf },
    { title: "A death loses", kind: "number", cell: loss },
    ...followerColumns(mesh, instances),
    { title: "Up for", kind: "number", cell: (it) => uptime(details[it.instance]?.uptime_ms) },
    { title: "Restarts", kind: "number", cell: restarts },
    { title: "CPU", kind: "number", cell: (it) => reading(measured(it), "cpu") },
    { title: "Memory", kind: "number", cell: (it) => reading(measured(it), "memory") },
  ];
  return table("Instances", columns, instances, (it) => it.instance);
}

/** @param {Container} container @returns {Parameters<typeof badge>[0]} */
function containerState({ state, failing, healthy, exit_code: code }) {
  if (state === "running" && healthy === false) return { label: "unhealthy", tone: "bad" };
  const label = state !== "running" && code !== null ? `${state} (${code})` : state;
  return { label, tone: failing ? "bad" : toneOf(state) };
}

/** @param {Service} service @param {ContainerRow[]} rows */
function containerTable(service, rows) {
  const logs = (/** @type {string} */ name) => {
    const props = { href: service.href + url`/logs/${name}`, "aria-label": `Logs of ${name}` };
    return h("a.button.small", props, icon("logs"), "Logs");
  };
  /** @type {Column<ContainerRow>[]} */
  const columns = [
    {
      title: "Container",
      cell: (it) => [it.container.name, service.instances.length > 1 && h("span.tag", it.placed.instance)],
    },
    { title: "State", cell: (it) => badge(containerState(it.container)) },
    {
      title: "Image",
      kind: "text",
      cell: ({ container: { image } }) =>
        h("span.pair", h("code.image", { title: image }, image), newerMark(service, image)),
    },
    { title: "Up for", kind: "number", cell: (it) => uptime(it.container.uptime_ms) },
    { title: "Restarts", kind: "number", cell: (it) => it.container.restarts },
    { title: "CPU", kind: "number", cell: (it) => reading(measured(it.placed, it.container.name), "cpu") },
    { title: "Memory", kind: "number", cell: (it) => reading(measured(it.placed, it.container.name), "memory") },
    { title: "Logs", kind: "actions", cell: (it) => logs(it.container.name) },
  ];
  return table("Containers", columns, rows, (it) => `${it.placed.instance} ${it.container.name}`);
}

/** @param {Service} service @param {ContainerRow[]} rows */
function charts(service, rows) {
  const names = [...new Set(rows.map((it) => it.container.name))];
  const choices = options([["", "All containers"], ...names.map((it) => /** @type {[string, string]} */ ([it, it]))]);
  const picker = names.length > 1 && h("select", { "aria-label": "Charts of", ...bind(charted, "container") }, choices);
  const chosen = rows.filter((it) => it.container.name === charted.container);
  if (chosen.length === 0) return chartSection(url`service=${service.name}`, service, CHARTS, picker);
  /**
   * The history of a container is the sum of all instances, so its present values are, too.
   * @type {Record<string, number>}
   */
  const values = {};
  const parts = chosen.map((it) => measured(it.placed, charted.container).readings);
  for (const [name, value] of parts.flatMap((it) => Object.entries(it?.values ?? {})))
    values[name] = (values[name] ?? 0) + value;
  const source = { readings: { values, missing: parts[0]?.missing ?? {} }, stale: service.stale };
  return chartSection(url`service=${service.name}&container=${charted.container}`, source, CHARTS, picker);
}

/** @param {Job} job */
function jobFacts({ schedule, time_zone: zone, next, running, last, is_overdue: isOverdue }) {
  const when = (/** @type {number} */ at) => [format.moment(at * 1000), muted(` · ${format.ago(at * 1000)}`)];
  const result = last && [
    badge({ label: last.outcome.replace("-", " "), tone: last.outcome === "succeeded" ? "good" : "bad" }),
    last.took_ms > 0 && muted(` after ${format.span(last.took_ms / 1000)}`),
    last.why && h("span.why", prose(last.why)),
  ];
  return facts([
    ["Schedule", schedule ? [h("code", schedule), muted(` ${zone}`)] : "once"],
    running !== null && [
      `Run ${running.number}`,
      [badge({ label: "running", tone: "busy" }), " since ", when(running.started)],
    ],
    ["Last result", result ?? muted("It has not run yet.")],
    last !== null && ["Last run", [when(last.turn.started), muted(` · run ${last.turn.number}`)]],
    next !== null && ["Next run", [when(next), isOverdue && h("span.tag.warn", "overdue")]],
  ]);
}

/** @param {Scaling} scaling */
function scalingFacts({ policy, is_chosen: isChosen, min, max, wanted, retiring, gap, decision, decided_at: at }) {
  return facts([
    ["Policy", [h("code", policy), isChosen && muted(" · chosen by an operator")]],
    ["Instances", [`${min} to ${max}`, wanted !== null && h("span.tag.warn", `no capacity for ${wanted}`)]],
    gap !== null && ["Paused", `while ${gap} is stopped or removed`],
    retiring !== null && ["Retiring", `${retiring} hands its data over`],
    decision !== null && at !== null && ["Last decision", [prose(decision), muted(` · ${format.ago(at * 1000)}`)]],
  ]);
}

addEventListener("hashchange", () => (charted.container = ""));
