// The files of a service: the present ones, or those of an older state or of a backup.

import { download, messageOf, url } from "./api.js";
import { closeDialog, openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { editFile, restartBox } from "./file-editor.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { confirm, orderButton, refusal } from "./orders.js";
import { load, redraw } from "./store.js";
import { table } from "./table.js";
import { button, callout, empty, loaded, matches, muted, options, prose, search } from "./widgets.js";

/** @import { Service } from "./model.js" */
/** @import { Column } from "./table.js" */
/** @import { FolderEntry } from "./types.js" */

/**
 * Older files, and their time in unix seconds. A backup has a `job`, and a state has none.
 * @typedef {{id: string, at: number, job?: string}} Origin
 */
/** @typedef {{service: Service, instance: string, origin: Origin | null, path: string}} Folder */

const PRESENT = "now";
const LISTING_MS = 30_000;
const ROWS_MAX = 300;
/** The server refuses to edit a larger file. */
const TEXT_BYTES_MAX = 256 * 1024;

/** `sent` is the text for which the server has searched a large folder. Each search can read a backup. */
const filter = { text: "", sent: "" };
/** The paths whose download is under way. @type {Set<string>} */
const downloads = new Set();

/** @param {Folder} folder */
export function folderHref({ service, instance, origin, path }) {
  const from = origin ? [origin.at, origin.id, origin.job ?? ""].join("@") : PRESENT;
  return service.href + url`/volumes/${instance}/${from}/${path}`;
}

/** The instance with this name, or else the first. @param {Service} service @param {string} name */
export function exactName({ instances }, name) {
  const { instance, ordinal } =
    instances.find((it) => [it.instance, `${it.instance}.0`].includes(name)) ?? instances[0];
  // Without its number, the name of the first instance is that of the whole service.
  return instances.length > 1 && ordinal === 0 ? `${instance}.0` : instance;
}

/** @param {Service} service @param {string} chosen @param {(instance: string) => string} hrefOf */
export function instancePicker(service, chosen, hrefOf) {
  const onchange = (/** @type {{target: HTMLSelectElement}} */ { target }) => (location.hash = hrefOf(target.value));
  const choices = options(service.instances.map((it) => [exactName(service, it.instance), it.instance]));
  return service.instances.length > 1 && h("select", { "aria-label": "Instance", value: chosen, onchange }, choices);
}

/** @param {Service} service @param {string[]} address The parts of `folderHref` after the tab. */
export function volumesTab(service, [name = "", from = PRESENT, path = ""]) {
  if (refusal())
    return empty(
      "This page cannot show files",
      h("p", "They may hold secrets, so they need the right to give orders."),
    );
  const [at, id, job] = from.split("@");
  const origin = id && Number.isFinite(new Date(Number(at) * 1000).getTime()) ? { at: Number(at), id, job } : null;
  const folder = { service, instance: exactName(service, name), origin, path };
  const body = { path, ...fieldsOf(origin), filter: filter.text.startsWith(filter.sent) ? filter.sent : "" };
  const answer = load(url`/v1/services/${folder.instance}/files/list`, origin ? Infinity : LISTING_MS, body);
  const picker = instancePicker(service, folder.instance, (instance) =>
    folderHref({ ...folder, instance, origin: null }),
  );
  return h(
    "div.stack",
    origin &&
      callout(
        "off",
        `These are the files of ${describe(origin)}. `,
        h("a", { href: folderHref({ ...folder, origin: null }) }, "Show the present files"),
      ),
    h("div.spread", trail(folder), h("div.actions", picker, search("Filter files", filter))),
    loaded(answer, (listing) => entryTable(folder, listing)),
  );
}

/** @param {Origin | null} origin */
function fieldsOf(origin) {
  if (!origin) return {};
  return origin.job ? { backup: { job: origin.job, id: origin.id } } : { state: origin.id };
}

/** @param {Origin} origin */
function describe({ at, job }) {
  return `${job ? "the backup" : "the snapshot"}${at ? ` from ${format.moment(at * 1000)}` : ""}`;
}

/** The links to the folders above. @param {Folder} folder */
function trail(folder) {
  const names = folder.path ? folder.path.split("/") : [];
  const steps = ["All volumes", ...names].map((name, depth) => {
    const href = folderHref({ ...folder, path: names.slice(0, depth).join("/") });
    return h("a", { href, "aria-current": depth === names.length ? "location" : null }, name);
  });
  return h("nav.trail", { "aria-label": "Folder" }, steps);
}

/** @param {Folder} folder @param {{entries: FolderEntry[], is_cut: boolean}} listing */
function entryTable(folder, { entries, is_cut: isCut }) {
  const pathOf = (/** @type {FolderEntry} */ { name }) => (folder.path ? `${folder.path}/${name}` : name);
  const shown = entries.filter((it) => matches(filter, it.name));
  shown.sort((a, b) => Number(b.kind === "folder") - Number(a.kind === "folder") || format.byName(a.name, b.name));
  const name = (/** @type {FolderEntry} */ it) =>
    it.kind === "folder"
      ? h("a.entry", { href: folderHref({ ...folder, path: pathOf(it) }) }, icon("folder"), h("span", it.name))
      : h("span.entry", icon("file"), h("span", it.name));
  /** @type {Column<FolderEntry>[]} */
  const columns = [
    { title: "Name", cell: name },
    { title: "Size", kind: "number", cell: (it) => (it.bytes === null ? muted(it.kind) : format.bytes(it.bytes)) },
    { title: "Changed", cell: (it) => format.ago(it.at * 1000) },
    { title: "Actions", kind: "actions", cell: (it) => actions(folder, it, pathOf(it)) },
  ];
  return [
    isCut && searchOffer(entries.length),
    shown.length
      ? h(
          "div.files",
          table("Files", columns, shown, (it) => it.name, ROWS_MAX),
        )
      : empty(filter.text ? `No ${isCut ? "listed " : ""}file matches the filter` : "This folder is empty"),
    shown.length > ROWS_MAX && muted(`These are ${ROWS_MAX} of ${shown.length} entries. The filter finds the others.`),
  ];
}

/** @param {number} count The entries that are listed. */
function searchOffer(count) {
  const searchAll = () => {
    filter.sent = filter.text;
    redraw();
  };
  const isNew = filter.text !== "" && filter.text !== filter.sent;
  const next = isNew ? button("Search all entries", searchAll, { kind: "small" }) : "Type a name into the filter.";
  return callout("warn", `Only ${format.number(count)} entries of this folder are listed. `, next);
}

/** @param {Folder} folder @param {FolderEntry} entry @param {string} path */
function actions({ instance, origin }, { name, kind, bytes }, path) {
  const small = (/** @type {string} */ verb) => ({ kind: "small", name: `${verb} ${name}` });
  if (origin) return orderButton("Restore", () => askRestore(instance, origin, path), small("Restore"));
  if (kind !== "file") return null;
  return [
    (bytes ?? 0) <= TEXT_BYTES_MAX && button("Edit", () => editFile(instance, path), small("Edit")),
    button(downloads.has(path) ? "Loading…" : "Download", () => fetchFile(instance, path, name), small("Download")),
  ];
}

/** @param {string} instance @param {string} path @param {string} name */
async function fetchFile(instance, path, name) {
  if (downloads.has(path)) return;
  downloads.add(path);
  redraw();
  try {
    await download(url`/v1/services/${instance}/files/download`, { path }, name);
  } catch (error) {
    openDialog({
      title: `${name} was not downloaded`,
      body: () => callout("bad", prose(messageOf(error))),
      buttons: () => button("Close", closeDialog),
    });
  }
  downloads.delete(path);
  redraw();
}

/** @param {string} instance @param {Origin} origin @param {string} path */
function askRestore(instance, origin, path) {
  const form = { restart: true };
  confirm({
    title: `Restore ${path}?`,
    label: "Restore",
    body: () => [
      h("p", `It comes back from ${describe(origin)}. Files that it replaces are set aside, and all others stay.`),
      restartBox(form, instance, false),
    ],
    order: () => ({
      title: `Restoring ${path}`,
      path: url`/v1/services/${instance}/files/restore`,
      body: { path, ...fieldsOf(origin), ...form },
    }),
  });
}

addEventListener("hashchange", () => (filter.text = filter.sent = ""));
