// Joins the status and the telemetry into boards and services.

import { url } from "./api.js";
import { byName, count } from "./format.js";
import { store } from "./store.js";

/** @import { BoardReadings, Instance, Member, Problem, Readings, Status, Tone } from "./types.js" */

/**
 * @typedef {object} BoardFacts
 * @property {string} href
 * @property {string} label Its state in one word.
 * @property {Tone} tone
 * @property {"master" | "voter" | ""} role
 * @property {string} path `self`, `lan`, `direct`, `punched`, `relay via NAME`, or empty without a link.
 * @property {boolean} isDrained
 * @property {{label: string, tone: Tone, why: string}} card The health of its SD card or disk.
 * @property {Placed[]} runs
 * @property {Placed[]} standsBy
 * @property {BoardReadings | undefined} readings
 * @property {string} stale Why its figures are old. Empty if they are fresh.
 */
/** @typedef {Member & BoardFacts} Board */
/**
 * @typedef {object} Place
 * @property {string} service
 * @property {string} href
 * @property {string} label
 * @property {Tone} tone
 * @property {boolean} suffers Whether a problem names it.
 * @property {boolean} isEverywhere Whether it runs on every board that fits. Then it has no `on`.
 * @property {Board} [on]
 * @property {Board} [spare]
 */
/** @typedef {Instance & Place} Placed */

/**
 * @typedef {object} Service
 * @property {string} name
 * @property {string} href
 * @property {string} label
 * @property {Tone} tone
 * @property {boolean} suffers Whether a problem names one of its instances.
 * @property {Placed[]} instances
 * @property {Readings | undefined} readings
 * @property {string} stale
 */
/** @typedef {{status: Status, boards: Board[], services: Service[], problems: Problem[], notices: Problem[]}} Mesh */

/** Telemetry comes every 2 s. */
const FIGURES_MS_MAX = 10_000;
/** The worst comes first. @type {Tone[]} */
const TONES = ["bad", "warn", "busy", "good", "off"];
/** @type {Record<string, Tone>} */
const STATE_TONES = {
  up: "good",
  running: "good",
  idle: "good",
  suspect: "warn",
  unreachable: "warn",
  sick: "bad",
  unknown: "warn",
  down: "bad",
  failing: "bad",
  restarting: "bad",
  rebooting: "busy",
  starting: "busy",
  waiting: "busy",
  stopping: "busy",
  removing: "busy",
};

/** @param {string} state */
export const toneOf = (state) => STATE_TONES[state] ?? "off";
/** @param {{tone: Tone}} a @param {{tone: Tone}} b */
export const worstFirst = (a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone);

/** @param {Status} status @returns {Mesh} */
export function meshOf(status) {
  const isLate = store.telemetry !== null && Date.now() - store.telemetryAt > FIGURES_MS_MAX;
  const stale = store.broken || (isLate ? "no new figures arrive" : "");
  const members = status.nodes.filter((it) => it.state !== "left");
  const boards = members.map((it) => boardOf(it, status, stale)).sort((a, b) => byName(a.name, b.name));
  const suffering = new Set(status.problems?.flatMap((it) => [it.subject, ...it.instances]));
  /** @type {Map<string, Placed[]>} */
  const groups = new Map();
  for (const instance of [...status.workloads].sort((a, b) => byName(a.instance, b.instance))) {
    const placed = place(instance, boards, suffering.has(instance.instance));
    groups.set(placed.service, [...(groups.get(placed.service) ?? []), placed]);
  }
  const services = [...groups].map(([name, instances]) => {
    const { label, tone, href } = [...instances].sort(worstFirst)[0];
    const readings = store.telemetry?.services[name];
    const isSilent = instances.every((it) => it.on?.stale);
    const suffers = instances.some((it) => it.suffers);
    const why = isSilent ? (instances[0].on?.stale ?? "") : stale;
    return { name, href, label, tone, suffers, instances, readings, stale: why };
  });
  return { status, boards, services, problems: status.problems ?? [], notices: status.notices ?? [] };
}

/** @param {Member} member @param {Status} status @param {string} stale @returns {Board} */
function boardOf(member, status, stale) {
  const readings = store.telemetry?.boards.find((it) => it.node === member.node);
  const isUnique = !status.nodes.some((it) => it !== member && it.name === member.name && it.state !== "left");
  const isDrained = (status.notices ?? []).some((it) => it.code === "drained" && isAboutBoard(it, member));
  const label = boardLabel(member, status, isDrained);
  const isVoter = status.master?.voters.includes(member.name);
  return {
    ...member,
    href: url`#/boards/${isUnique ? member.name : member.node}`,
    label,
    tone: isDrained ? "off" : toneOf(label),
    role: status.master?.node === member.node ? "master" : isVoter ? "voter" : "",
    path: member.me ? "self" : ["down", "asleep"].includes(member.state) ? "" : (status.paths?.[member.node]?.path ?? ""),
    isDrained,
    card: cardOf(member, status, readings),
    runs: [],
    standsBy: [],
    readings,
    stale: stale || readings?.stale || (member.state === "down" ? `the board is ${label}` : ""),
  };
}

/** @param {Member} member @param {Status} status @param {BoardReadings | undefined} readings @returns {Board["card"]} */
function cardOf(member, { problems = [], notices = [] }, readings) {
  const find = (/** @type {string} */ code) =>
    [...problems, ...notices].find((it) => it.code === code && isAboutBoard(it, member));
  const [sick, failing, full] = ["board-sick", "disk-failing", "disk"].map(find);
  // A board is also sick if it lacks memory.
  if (sick && /\bdisk\b/.test(sick.text)) return { label: "sick", tone: "bad", why: sick.text };
  if (failing) return { label: "failing", tone: "warn", why: failing.text };
  if (full) return { label: "needs care", tone: "warn", why: full.text };
  const errors = readings?.values.disk_errors;
  if (errors) return { label: count(errors, "error"), tone: "warn", why: "Since the agent started." };
  const isKnown = errors === 0 && member.state === "up" && !readings?.stale;
  return isKnown ? { label: "healthy", tone: "good", why: "" } : { label: "unknown", tone: "off", why: "" };
}

/** The state of a board for people. @param {Member} member @param {Status} status @param {boolean} isDrained */
function boardLabel(member, { name, problems = [], notices = [] }, isDrained) {
  const codes = [...problems, ...notices].filter((it) => isAboutBoard(it, member)).map((it) => it.code);
  const isIsolated = problems.some((it) => it.code === "isolated" && it.subject === name);
  if (codes.includes("rebooting")) return "rebooting";
  if (isIsolated && ["suspect", "down"].includes(member.state)) return "unreachable";
  if (member.state !== "up") return member.state;
  if (isDrained) return "drained";
  return codes.includes("board-sick") ? "sick" : "up";
}

/**
 * Enters an instance at its boards. Boards may share a name, so the ids decide.
 * @param {Instance} instance @param {Board[]} boards @param {boolean} suffers
 */
function place(instance, boards, suffers) {
  const find = (/** @type {string | null} */ name, /** @type {number} */ position) =>
    boards.find((it) => it.name === name && it.node === instance.boards?.[position]) ??
    boards.find((it) => it.name === name);
  const service = instance.ordinal > 0 ? instance.instance.replace(/\.\d+$/, "") : instance.instance;
  const label = instance.failing ? "failing" : instance.state;
  const [on, spare] = [find(instance.active, 0), find(instance.standby, 1)];
  /** @type {Placed} */
  const placed = {
    ...instance,
    service,
    href: url`#/services/${service}`,
    label,
    tone: toneOf(label),
    suffers,
    isEverywhere: instance.epoch === 0 && instance.active === "everywhere",
    on,
    spare,
  };
  on?.runs.push(placed);
  spare?.standsBy.push(placed);
  return placed;
}

/** Boards that share a name appear by the beginning of their id. @param {Problem} problem @param {Member} board */
export function isAboutBoard({ subject }, board) {
  return subject === board.name || (subject.length >= 6 && board.node.startsWith(subject));
}

/** @param {Problem} problem @param {Service} service */
export function isAboutService({ subject, instances }, service) {
  return service.instances.some((it) => it.instance === subject || instances.includes(it.instance));
}

/** How the board behind the page reaches another one. @param {string} path */
export function pathLabel(path) {
  /** @type {Record<string, string>} */
  const labels = { self: "this board", lan: "LAN", punched: "direct, through a NAT", "": "no link" };
  return labels[path] ?? path.replace("relay via", "relayed by");
}

/** Whether a standby could take over. @param {Placed} instance @returns {{label: string, tone: Tone}} */
export function protection({ standby, ready, unable, fill, suffers }) {
  if (!standby && fill) return { label: `${fill} is filling`, tone: "busy" };
  // A service may want no standby. The board reports a problem if one is missing.
  if (!standby) return { label: "no standby", tone: suffers ? "warn" : "off" };
  if (unable) return { label: "cannot start it", tone: "bad" };
  return ready ? { label: "ready", tone: "good" } : { label: "not ready", tone: "warn" };
}
