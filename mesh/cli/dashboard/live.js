// Follows the event stream of the mesh, and connects again when it breaks.

import { ApiError, messageOf, request, stream } from "./api.js";
import { announce, redraw, reload, store } from "./store.js";

/** @import { MeshEvent, Status } from "./types.js" */

/** The server sends a status at least every 5 s. */
const SILENCE_MS_MAX = 12_000;
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 5000;
/** A hidden tab lets go of its stream: boards need not send figures, and browsers have few connections for one host. */
const HIDDEN_MS_MAX = 10_000;
const EVENTS_MAX = 1000;
const MOVE_SHOWN_MS = 60_000;

/** Follows the mesh until `signal` aborts, or the token is refused. @param {AbortSignal} signal */
export async function follow(signal) {
  let pause = RETRY_MS_MIN;
  while (!signal.aborted) {
    const began = Date.now();
    try {
      await listen(signal);
      store.broken = "the server has closed the connection";
    } catch (error) {
      if (error instanceof ApiError && error.status === 401) throw error;
      if (signal.aborted) return;
      store.broken = document.hidden ? "this tab was in the background" : messageOf(error);
    }
    redraw();
    pause = store.statusAt > began ? RETRY_MS_MIN : Math.min(pause * 2, RETRY_MS_MAX);
    await new Promise((resolve) => {
      if (document.hidden) document.addEventListener("visibilitychange", resolve, { once: true });
      else setTimeout(resolve, pause);
    });
  }
}

/** @param {AbortSignal} signal */
async function listen(signal) {
  const connection = new AbortController();
  let [heardAt, seenAt, isFirst] = [Date.now(), Date.now(), true];
  const watchdog = setInterval(() => {
    const now = Date.now();
    if (!document.hidden) seenAt = now;
    if (now - heardAt > SILENCE_MS_MAX || now - seenAt > HIDDEN_MS_MAX) connection.abort();
  }, 1000);
  const options = { signal: AbortSignal.any([signal, connection.signal]) };
  try {
    await stream("/v1/stream?topics=status,events,telemetry", options, (name, data) => {
      heardAt = Date.now();
      if (name === "status" && (isFirst || store.broken)) {
        isFirst = false;
        catchUp();
      }
      receive(name, data);
      redraw();
    });
  } finally {
    clearInterval(watchdog);
    connection.abort();
  }
}

/** @param {string} name @param {any} data */
function receive(name, data) {
  if (name === "status") {
    noteMoves(data);
    Object.assign(store, { status: data, statusAt: Date.now(), broken: "" });
  } else if (name === "telemetry") {
    Object.assign(store, { telemetry: data, telemetryAt: Date.now() });
  } else if (name === "event" && !data.routine) {
    addEvents([data]);
  } else if (name === "error") {
    store.broken = data.message;
  }
}

/** Reads what the stream does not repeat after a gap. */
async function catchUp() {
  try {
    addEvents(await request(`/v1/events?tail=${EVENTS_MAX}`));
    store.eventsError = "";
    const session = await request("/v1/session");
    if (store.session) store.session = session;
  } catch (error) {
    store.eventsError = messageOf(error);
  }
  redraw();
}

/** @param {MeshEvent[]} events */
function addEvents(events) {
  const unique = new Map([...(store.events ?? []), ...events].map((it) => [`${it.at_ms} ${it.text}`, it]));
  store.events = [...unique.values()].sort((a, b) => a.at_ms - b.at_ms).slice(-EVENTS_MAX);
}

/** @param {Status} status */
function noteMoves(status) {
  const now = Date.now();
  const before = new Map(store.status?.workloads.map((it) => [it.instance, it]));
  let hasChanged = Boolean(store.broken);
  for (const [name, move] of store.moves) if (now - move.at > MOVE_SHOWN_MS) store.moves.delete(name);
  for (const { instance, active, state } of status.workloads) {
    const old = before.get(instance);
    hasChanged ||= old !== undefined && old.state !== state;
    if (!old?.active || !active || old.active === active) continue;
    store.moves.set(instance, { from: old.active, to: active, at: now });
    announce(`${instance} has moved from ${old.active} to ${active}.`);
  }
  if (hasChanged) reload();
}
