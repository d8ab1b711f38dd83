// The one modal dialog. The browser traps the focus in it, and gives the focus back when it closes.

import { h } from "./dom.js";
import { redraw } from "./store.js";
import { iconButton } from "./widgets.js";

/** @import { Child } from "./dom.js" */

/**
 * @typedef {object} Dialog
 * @property {string} title
 * @property {() => Child} body
 * @property {() => Child} buttons
 * @property {() => void} [submit]
 * @property {boolean} [isWide]
 */

/** @type {Dialog | null} */
let shown = null;

/** @param {Dialog} dialog */
export function openDialog(dialog) {
  shown = dialog;
  redraw();
}

export function closeDialog() {
  document.querySelector("dialog")?.close();
  shown = null;
  redraw();
}

/** @param {Dialog | undefined} dialog */
export const isOpen = (dialog) => shown === dialog;

export function dialogView() {
  const dialog = shown;
  if (!dialog) return null;
  const props = {
    key: dialog,
    class: dialog.isWide && "wide",
    "aria-labelledby": "dialog-title",
    mounted: (/** @type {HTMLDialogElement} */ element) => element.showModal(),
    onclose: () => isOpen(dialog) && closeDialog(),
  };
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    dialog.submit?.();
  };
  // The button that closes comes last, so that the first field gets the focus.
  const form = h(
    "form",
    { onsubmit },
    h("h2", { id: "dialog-title" }, dialog.title),
    h("div.dialog-body.stack", dialog.body()),
    h("div.dialog-buttons", dialog.buttons()),
    iconButton("close", "Close dialog", closeDialog),
  );
  return h("dialog", props, form);
}
