// The data of a service: the backups and the older states to which it can return, and whether its copy starts.

import { url } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { confirm, give, orderButton, refusal } from "./orders.js";
import { load } from "./store.js";
import { table } from "./table.js";
import { timeline } from "./timeline.js";
import { exactName, folderHref, instancePicker } from "./volumes.js";
import { badge, callout, empty, loaded, muted, prose, section } from "./widgets.js";

/** @import { Mesh, Placed, Service } from "./model.js" */
/** @import { Backup, BackupJob, SavedState, SavedStates, UndoState } from "./types.js" */
/** @import { Column } from "./table.js" */

/** A newer copy replaces a state of less than this age before anybody could restore it. */
const PASSING_MS = 60_000;
/** Each question opens the backups, which takes a small board some seconds. */
const BACKUPS_MS = 300_000;

/** @param {Mesh} mesh @param {Service} service @param {string} name The instance whose states are listed. */
export function statesTab(mesh, service, name) {
  const instance = exactName(service, name);
  const picker = instancePicker(service, instance, (it) => service.href + url`/states/${it}`);
  return [
    history(service, instance),
    section("Backups", null, backups(service, instance)),
    section("Snapshots", h("div.actions", picker, saveButton(instance)), states(service, instance)),
    section(
      "Drills",
      muted("A standby starts its copy without a network, to prove that it works."),
      drills(mesh, service.instances),
    ),
  ];
}

/** @param {Service} service @param {string} instance */
function history(service, instance) {
  /** @type {SavedStates | undefined} */
  const all = loadStates(instance).data;
  if (!all?.history?.length) return null;

  /** @type {BackupJob[]} */
  const jobs = (!refusal() && loadBackups(service).data) || [];
  const backupTimes = jobs.flatMap(({ backups }) => backups.map((it) => it.at));
  const actionsFor = (/** @type {number} */ at) => {
    const state = new Date(at * 1000).toISOString();
    const href = folderHref({ service, instance, origin: { id: state, at }, path: "" });
    return [
      h("a.button.small", { href }, "Browse this moment"),
      orderButton("Go back to it", () => askRestore(instance, { state, at }), { kind: "small" }),
    ];
  };
  return section("Timeline", muted("Choose any second."), timeline(instance, all, backupTimes, actionsFor));
}

/** @param {string} instance */
const loadStates = (instance) => load(url`/v1/states/${instance}`, 10_000);
/** @param {Service} service */
const loadBackups = (service) => load(url`/v1/services/${service.name}/backups/list`, BACKUPS_MS, {});

/** @param {Service} service @param {string} instance */
function backups(service, instance) {
  if (refusal()) return callout("off", "The list of backups needs the right to give orders.");
  const none = prose(
    '`hedgerow backup DIR --schedule "0 3 * * *"` makes one each night. Only such backups are listed here.',
  );
  return loaded(
    loadBackups(service),
    (/** @type {BackupJob[]} */ jobs) => {
      const rows = jobs
        .flatMap(({ job, backups }) => backups.map((it) => ({ ...it, job })))
        .sort((a, b) => b.at - a.at);
      const failures = jobs.flatMap(({ job, failure }) =>
        failure ? [callout("warn", `${job}: `, prose(failure))] : [],
      );
      const restore = (/** @type {Backup & {job: string}} */ it) => [
        filesLink(service, instance, it),
        restoreButton(it.at, () => askRestoreBackup(service.name, it)),
      ];
      /** @type {Column<Backup & {job: string}>[]} */
      const columns = [
        {
          title: "Saved",
          cell: ({ at, doubt }) => [when(at), doubt && h("span.why", prose(`It may lack writes: ${doubt}`))],
        },
        { title: "Details", kind: "text", cell: (it) => details(`Backup ${it.id} of the job ${it.job}`) },
        { title: "Restore", kind: "actions", cell: restore },
      ];
      return [
        rows.length
          ? h(
              "div.saved",
              table("Backups", columns, rows, (it) => `${it.job} ${it.id}`),
            )
          : failures.length === 0 && empty("No backup of this service is known", h("p", none)),
        failures,
      ];
    },
  );
}

/** @param {number | null} at */
const when = (at) => (at ? [format.moment(at * 1000), muted(` · ${format.ago(at * 1000)}`)] : "At an unknown time");
/** Numbers that only the command line needs. @param {string} text */
const details = (text) => h("details", h("summary", "Details"), text);

/** @param {Service} service @param {string} instance @param {import("./volumes.js").Origin} origin */
function filesLink(service, instance, origin) {
  return h("a.button.small", { href: folderHref({ service, instance, origin, path: "" }) }, "Files");
}

/** @param {number | null} at @param {() => void} ask */
function restoreButton(at, ask) {
  return orderButton("Restore all", ask, {
    kind: "small",
    name: at ? `Restore all from ${format.moment(at * 1000)}` : undefined,
  });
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
  return orderButton("Take a snapshot now", save);
}

/** @param {Service} service @param {string} instance */
function states(service, instance) {
  return loaded(
    loadStates(instance),
    (/** @type {SavedStates} */ all) => {
      const copies = (/** @type {SavedState} */ { state }) => all.states.filter((it) => it.state === state);
      const isPassing = (/** @type {SavedState} */ it) =>
        !copies(it).some((copy) => copy.pinned) && Math.abs(Date.now() - (it.at ?? 0) * 1000) < PASSING_MS;
      const restore = (/** @type {SavedState} */ it) =>
        isPassing(it)
          ? muted("recent copy")
          : [
              filesLink(service, instance, { id: it.state, at: it.at ?? 0 }),
              restoreButton(it.at, () => askRestore(instance, it)),
            ];
      /** @type {Column<SavedState>[]} */
      const columns = [
        {
          title: "Saved",
          cell: (it) => [when(it.at), copies(it).some((copy) => copy.pinned) && h("span.tag", "pinned")],
        },
        {
          title: "Kept on",
          cell: (it) =>
            copies(it)
              .map((copy) => copy.board)
              .sort(format.byName)
              .join(", "),
        },
        { title: "Details", kind: "text", cell: (it) => details(`Snapshot ${it.state}`) },
        { title: "Restore", kind: "actions", cell: restore },
      ];
      const rows = all.states.filter((it) => copies(it)[0] === it);
      const kept = all.before_updates ?? [];
      return [
        all.silent.length > 0 &&
          callout("off", `No answer from ${all.silent.join(", ")}: there may be more snapshots.`),
        rows.length
          ? h(
              "div.saved",
              table(`Snapshots of ${instance}`, columns, rows, (it) => it.state),
            )
          : !kept.length && empty("No snapshot is kept", h("p", "The service has no data, or has not saved any yet.")),
        kept.length > 0 && beforeUpdates(service, instance, kept),
      ];
    },
  );
}

/** @param {Service} service @param {string} instance @param {UndoState[]} kept */
function beforeUpdates(service, instance, kept) {
  /** @type {Column<UndoState>[]} */
  const columns = [
    { title: "Before an update", cell: (it) => [when(it.at), h("span.tag", "before an update")] },
    { title: "Kept on", cell: (it) => it.boards.join(", ") },
    {
      title: "Details",
      kind: "text",
      cell: (it) => details(`Snapshot ${it.state}${it.revision ? ` of revision ${it.revision}` : ""}`),
    },
    { title: "Files", kind: "actions", cell: (it) => filesLink(service, instance, { id: it.state, at: it.at }) },
  ];
  return h(
    "div.saved",
    table("Snapshots from before updates", columns, kept, (it) => it.state),
  );
}

/** @param {string} instance @param {{state: string, at: number | null}} saved */
function askRestore(instance, { state, at }) {
  const time = at ? ` from ${format.moment(at * 1000)}` : "";
  confirm({
    title: `Restore all data of ${instance}?`,
    label: "Restore",
    isDangerous: true,
    body: () => [
      h("p", `The service starts again with its data${time}. It loses everything that it has written since then.`),
      h("p", prose("Its present files are set aside until `hedgerow prune` deletes them.")),
    ],
    order: () => ({ title: `Restoring ${instance}`, path: url`/v1/services/${instance}/restore`, body: { state } }),
  });
}

/** @param {string} name @param {Backup & {job: string}} backup */
function askRestoreBackup(name, { job, id, at }) {
  confirm({
    title: `Restore ${name} from its backup?`,
    label: "Restore",
    isDangerous: true,
    body: () => [
      h("p", `It starts again with its data, its file and its images from ${format.moment(at * 1000)}.`),
      h(
        "p",
        prose(
          "It loses everything that it has written since then. Its present files are set aside until `hedgerow prune` deletes them.",
        ),
      ),
    ],
    order: () => ({ title: `Restoring ${name}`, path: url`/v1/services/${name}/backups/restore`, body: { job, id } }),
  });
}
