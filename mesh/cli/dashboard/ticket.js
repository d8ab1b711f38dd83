// The dialog that makes a ticket for a new board.

import { closeDialog, openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { give, orderButton, progress, submitButton } from "./orders.js";
import { bind, button, copyButton, field, options } from "./widgets.js";

/** @import { Dialog } from "./dialog.js" */
/** @import { Order } from "./orders.js" */

/** @type {[string, string][]} */
const ROLES = [
  ["node", "Join as a board"],
  ["operator", "Join and give orders"],
];
/** @type {[string, string][]} */
const TIMES = [
  ["1800", "30 minutes"],
  ["86400", "1 day"],
  ["604800", "7 days"],
];

/** @param {string} [kind] */
export function addBoardButton(kind) {
  return orderButton("Add a board", open, { icon: "plus", kind });
}

function open() {
  const form = { role: "node", seconds: "604800" };
  /** @type {Order | null} */
  let order = null;
  let command = "";
  const question = () => [
    h("p", "A ticket lets a computer join this mesh."),
    h(
      "div.fields",
      field("Its holder may", h("select", bind(form, "role"), options(ROLES))),
      field("Valid for", h("select", bind(form, "seconds"), options(TIMES))),
    ),
    order && progress(order),
  ];
  const answer = () => [
    h("p", "Run this on the new board. Whoever has it can join, so keep it secret."),
    h("pre.command", { tabindex: 0, role: "group", "aria-label": "Command" }, command),
  ];
  /** @type {Dialog} */
  const dialog = {
    title: "Add a board",
    body: () => (command ? answer() : question()),
    buttons: () => [
      button(command ? "Close" : "Cancel", closeDialog),
      command ? copyButton("Copy command", command) : submitButton("Make a ticket", order),
    ],
    submit: () => {
      if (order?.tone === "busy") return;
      const body = { role: form.role, valid_seconds: Number(form.seconds) };
      order = give(
        { title: "Making a ticket", path: "/v1/tickets", body, then: (it) => (command = it.command) },
        dialog,
      );
    },
  };
  openDialog(dialog);
}
