// The dialog in which a file of a volume is edited.

import { messageOf, request, url } from "./api.js";
import { closeDialog, openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { textEditor } from "./editor.js";
import { give, progress, submitButton } from "./orders.js";
import { redraw } from "./store.js";
import { bind, button, callout, loading, muted, prose } from "./widgets.js";

/** @import { Dialog } from "./dialog.js" */
/** @import { Order } from "./orders.js" */

/** @typedef {{text: string, version: string, needs_restart: boolean}} Stored */
/** `stored` is the version on which the typed text is based. @typedef {{key: string, file: string, stored: Stored}} Draft */

/** A changed draft outlives its dialog, so that a slip of the Escape key loses nothing. @type {Map<string, Draft>} */
const drafts = new Map();

/** A draft may have secrets, so it ends with the session. */
export function dropFileDraft() {
  drafts.clear();
}

/** A text area has only line feeds. @param {string} text */
const asTyped = (text) => text.replace(/\r\n?/g, "\n");
/** @param {Draft} draft */
const isChanged = ({ file, stored }) => file !== asTyped(stored.text);
/** @param {Draft} draft */
const asStored = ({ file, stored }) => (/^[^\n]*\r\n/.test(stored.text) ? file.replaceAll("\n", "\r\n") : file);

/** @param {string} instance @param {string} path @returns {Promise<Stored>} */
const read = (instance, path) => request(url`/v1/services/${instance}/files/read`, { method: "POST", body: { path } });

/** @param {{restart: boolean}} form @param {string} instance @param {boolean} isNeeded */
export function restartBox(form, instance, isNeeded) {
  if (isNeeded) return h("p.hint", `${instance} restarts, because a container mounts this file by itself.`);
  const box = h("input", { type: "checkbox", ...bind(form, "restart") });
  return h("label.check", box, `Restart ${instance}, so that it reads the change`);
}

/** @param {string} instance @param {string} path */
export async function editFile(instance, path) {
  let error = "";
  /** @type {Dialog} */
  const dialog = {
    title: `Edit ${path}`,
    isWide: true,
    body: () => (error ? callout("bad", prose(error)) : loading()),
    buttons: () => button("Cancel", closeDialog),
  };
  openDialog(dialog);
  try {
    const [key, stored] = [`${instance}/${path}`, await read(instance, path)];
    for (const old of drafts.values()) if (!isChanged(old)) drafts.delete(old.key);
    const draft = drafts.get(key) ?? { key, file: asTyped(stored.text), stored };
    drafts.set(key, draft);
    Object.assign(dialog, editor(instance, path, draft, dialog));
  } catch (failure) {
    error = messageOf(failure);
  }
  redraw();
}

/** @param {string} instance @param {string} path @param {Draft} draft @param {Dialog} dialog @returns {Partial<Dialog>} */
function editor(instance, path, draft, dialog) {
  const form = { restart: true };
  /** @type {Order | null} */
  let order = null;
  /** The version that has made the last attempt fail. It is overwritten only while it is in sight. @type {Stored | null} */
  let newer = null;
  /** @type {Order | null} */
  let compared = null;
  const compare = async () => {
    const refused = (compared = order);
    // Without that version, the next attempt is refused again.
    const found = await read(instance, path).catch(() => null);
    if (order === refused) newer = found;
    redraw();
  };
  const submit = () => {
    if (order?.tone === "busy") return;
    const body = { path, text: asStored(draft), replaces: (newer ?? draft.stored).version, ...form };
    const then = (/** @type {{version: string}} */ { version }) =>
      Object.assign(draft.stored, { text: body.text, version });
    newer = null;
    order = give({ title: `Saving ${path}`, path: url`/v1/services/${instance}/files/write`, body, then }, dialog);
  };
  const takeNewer = (/** @type {Stored} */ stored) => {
    Object.assign(draft, { file: asTyped(stored.text), stored });
    order = newer = null;
    redraw();
  };
  const discard = () => {
    drafts.delete(draft.key);
    closeDialog();
  };
  return {
    body: () => {
      if (order?.code === "changed-meanwhile" && compared !== order) compare();
      // The news of a save is wrong for what was typed after it.
      if (order?.tone === "good" && isChanged(draft)) order = null;
      const fields = [
        textEditor(draft, { "aria-label": "Content" }, true),
        restartBox(form, instance, draft.stored.needs_restart),
        muted("This changes the file in the volume, and no original beside your compose file."),
      ];
      return [
        h("fieldset.stack", { disabled: order?.tone === "busy" }, fields),
        order && progress(order, newer && newerView(newer, takeNewer)),
      ];
    },
    buttons: () => [
      isChanged(draft) && order?.tone !== "busy" ? button("Discard", discard) : button("Close", closeDialog),
      newer ? submitButton("Overwrite", order, "destructive") : submitButton("Save", order),
    ],
    submit,
  };
}

/** @param {Stored} newer @param {(stored: Stored) => void} take */
function newerView(newer, take) {
  const label = "The file as it is now";
  return h(
    "div.card",
    h(
      "div.listing-head",
      h("strong", label),
      button("Edit this version", () => take(newer)),
    ),
    h("pre.listing", { tabindex: 0, role: "group", "aria-label": label }, h("span", newer.text)),
  );
}
