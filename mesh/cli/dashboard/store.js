// What the page knows. Whoever changes it calls `redraw`.

import { messageOf, request } from "./api.js";

/** @import { MeshEvent, Session, Status, Telemetry } from "./types.js" */

/** @template T @typedef {{data: T | undefined, error: string}} Loaded */
/** @typedef {Loaded<any> & {askedAt: number, usedAt: number, isLoading: boolean, isOutdated: boolean}} Entry */

/** An answer that no view has used for so long is dropped. */
const UNUSED_MS_MAX = 60_000;
const RETRY_MS = 5000;
/** Of the six connections of a browser, the others are for the streams and for orders. */
const LOADING_MAX = 3;
/** Matches the key of an answer for which the server unlocks backups. */
const ABOUT_BACKUPS = /\/backups\/list\{|"backup":\{/;

export const store = {
  /** @type {Session | null} */
  session: null,
  /** @type {Status | null} */
  status: null,
  statusAt: 0,
  /** @type {Telemetry | null} */
  telemetry: null,
  telemetryAt: 0,
  /** Oldest first. Null until they are loaded. @type {MeshEvent[] | null} */
  events: null,
  eventsError: "",
  /** Why nothing new arrives. Empty while the stream works. */
  broken: "",
  /** The instances that have changed their board lately. @type {Map<string, {from: string, to: string, at: number}>} */
  moves: new Map(),
};

/** @type {Map<string, Entry>} */
const answers = new Map();
let draw = () => {};
let isDue = false;

/** @param {() => void} painter */
export function onRedraw(painter) {
  draw = painter;
}

/** Draws the page before the next frame. Several calls cost one drawing. */
export function redraw() {
  if (isDue) return;
  isDue = true;
  requestAnimationFrame(() => {
    isDue = false;
    draw();
    for (const [path, entry] of answers) if (Date.now() - entry.usedAt > UNUSED_MS_MAX) answers.delete(path);
  });
}

/**
 * The last answer to a GET. It is asked again while a view uses it, so nothing is polled for a view that is closed.
 * @param {string} path @param {number} everyMs
 * @param {object} [body] Makes it a POST, as for the questions that need the role `operate`.
 * @returns {Loaded<any>}
 */
export function load(path, everyMs, body) {
  const [now, key] = [Date.now(), path + (JSON.stringify(body) ?? "")];
  const fresh = { data: undefined, error: "", askedAt: 0, usedAt: 0, isLoading: false, isOutdated: true };
  const entry = answers.get(key) ?? fresh;
  answers.set(key, entry);
  entry.usedAt = now;
  const isOld = entry.isOutdated || now - entry.askedAt > (entry.error ? RETRY_MS : everyMs);
  const hasRoom = [...answers.values()].filter((it) => it.isLoading).length < LOADING_MAX;
  if (isOld && hasRoom && !entry.isLoading && !store.broken) {
    Object.assign(entry, { isLoading: true, isOutdated: false });
    request(path, body && { method: "POST", body })
      .then((data) => Object.assign(entry, { data, error: "" }))
      .catch((error) => (entry.error = messageOf(error)))
      .finally(() => {
        Object.assign(entry, { isLoading: false, askedAt: Date.now() });
        redraw();
      });
  }
  return entry.data === undefined && store.broken ? { data: undefined, error: store.broken } : entry;
}

/** Has the answers asked again, because something has changed. Not those about backups: each costs the server 64 MiB. */
export function reload() {
  for (const [key, entry] of answers) entry.isOutdated ||= !ABOUT_BACKUPS.test(key);
  redraw();
}

/** Drops all that was read with a token. */
export function forget() {
  answers.clear();
  store.moves.clear();
  Object.assign(store, { session: null, status: null, telemetry: null, events: null, broken: "" });
}

/** Tells a screen reader. @param {string} text */
export function announce(text) {
  const region = document.getElementById("announcer");
  if (region) region.textContent = text;
}
