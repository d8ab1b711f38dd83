// Gives orders, and shows their progress and their end: in the dialog that gave them, or else in a corner of the page.

import { ApiError, messageOf, stream } from "./api.js";
import { closeDialog, isOpen, openDialog } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { announce, redraw, reload, store } from "./store.js";
import { bar, bind, button, callout, iconButton, prose } from "./widgets.js";

/** @import { Dialog } from "./dialog.js" */
/** @import { Child } from "./dom.js" */
/** @import { Step } from "./types.js" */

/** @typedef {{title: string, path: string, method?: string, body?: object, then?: (answer: any) => void}} Request */
/**
 * @typedef {object} Order
 * @property {string} title
 * @property {"busy" | "good" | "bad"} tone
 * @property {Step[]} steps
 * @property {string} result
 * @property {string[]} warnings
 * @property {string} code
 * @property {Dialog} [dialog]
 */

const STEPS_MAX = 200;
const DONE_SHOWN_MS = 8000;

/** The orders that are under way, or whose end has not been seen. @type {Set<Order>} */
const orders = new Set();

/** Why this browser cannot give orders. Empty if it can. */
export function refusal() {
  return store.session?.can_order ? "" : store.session?.why || "this token may only read";
}

/** A button that gives an order. Without that right it stays focusable, and says why. @type {typeof button} */
export function orderButton(label, onclick, options) {
  const why = refusal();
  const explain = () =>
    openDialog({
      title: "This page cannot give orders",
      body: () => h("p", prose(format.capital(why))),
      buttons: () => button("Close", closeDialog),
    });
  const view = button(label, why ? explain : onclick, options);
  if (why) Object.assign(view.props, { "aria-disabled": "true", title: format.capital(why) });
  return view;
}

/** @param {Request} request @param {Dialog} [dialog] The dialog that shows the order while it is open. */
export function give(request, dialog) {
  // A double click is one order.
  const twin = !dialog && [...orders].find((it) => it.tone === "busy" && it.title === request.title);
  if (twin) return twin;
  /** @type {Order} */
  const order = { title: request.title, tone: "busy", steps: [], result: "", warnings: [], code: "", dialog };
  orders.add(order);
  announce(order.title);
  redraw();
  carryOut(request, order).then(() => {
    announce(order.result);
    if (isOpen(dialog)) orders.delete(order);
    else if (order.tone === "good" && order.warnings.length === 0) setTimeout(() => dismiss(order), DONE_SHOWN_MS);
    reload();
  });
  return order;
}

/** @param {Request} request @param {Order} order */
async function carryOut({ path, method = "POST", body = {}, then }, order) {
  try {
    await stream(path, { method, body: method === "DELETE" ? undefined : body }, (name, data) => {
      if (name === "error") throw new ApiError(data.code, data.message);
      if (name === "progress") addStep(order, data);
      if (name === "done") {
        Object.assign(order, { tone: "good", result: format.withoutNumbers(data.done), warnings: data.warnings ?? [] });
        then?.(data);
      }
      redraw();
    });
    if (order.tone === "busy") throw new ApiError("unreachable", "the response was interrupted");
  } catch (error) {
    const code = error instanceof ApiError ? error.code : "";
    const doubt = code === "unreachable" ? ". The order may still be carried out: look at the events" : "";
    Object.assign(order, { tone: "bad", code, result: messageOf(error) + doubt });
  }
}

/** A count of bytes joins the step of its download, and a state replaces the one before it. @param {Order} order @param {Step} step */
function addStep({ steps }, step) {
  const last = steps.at(-1);
  if (step.kind === "bytes" && last?.text.endsWith(step.text)) {
    Object.assign(last, { bytes: step.bytes, of: step.of });
    return;
  }
  if (step.kind === "state" && last?.kind === "state") steps.pop();
  if (steps.push(step) > STEPS_MAX) steps.shift();
}

/** @param {Order} order */
function dismiss(order) {
  orders.delete(order);
  redraw();
}

/** The steps of an order, and its end. @param {Order} order @param {Child} [sequel] */
export function progress({ title, tone, steps, result, warnings }, sequel) {
  const shown = tone === "busy" && steps.length === 0 ? [{ kind: "step", text: title }] : steps;
  const items = shown.map((/** @type {Step} */ { kind, text, bytes = 0, of }, index) => {
    const isLast = index === shown.length - 1;
    const plain = kind === "warning" ? "warn" : kind === "note" || (isLast && tone === "bad") ? "note" : "check";
    const amount = of ? h("span.amount", bar(bytes / of, ""), `${format.bytes(bytes)} of ${format.bytes(of)}`) : null;
    return h("li", icon(isLast && tone === "busy" ? "busy" : plain), h("span", prose(text)), amount);
  });
  const reveal = (/** @type {HTMLElement} */ element) => {
    const state = `${steps.length} ${tone}`;
    if (element.dataset.state !== state) element.scrollIntoView({ block: "end" });
    element.dataset.state = state;
  };
  return h(
    "div.stack",
    { key: "progress", role: "log", "aria-label": "Progress", updated: reveal },
    items.length > 0 && h("ol.steps", items),
    tone !== "busy" && callout(warnings.length > 0 ? "warn" : tone, h("span.result", prose(result))),
    sequel,
  );
}

/**
 * Asks for consent once an order was refused because it drops data.
 * @param {Order | null} order @param {{setAside: boolean}} form
 */
export function consent(order, form) {
  const box = h("input", { type: "checkbox", ...bind(form, "setAside") });
  return (form.setAside || order?.code === "leaves-data") && h("label.check", box, "Continue, and set that data aside");
}

/**
 * The button that submits a dialog. It keeps the focus while the order is under way.
 * @param {string} label @param {Order | null} order @param {string} [kind]
 */
export function submitButton(label, order, kind = "primary") {
  const isBusy = order?.tone === "busy";
  return h("button.button", { type: "submit", class: kind, "aria-disabled": isBusy ? "true" : null }, label);
}

/**
 * Asks first, then gives the order. The dialog shows its progress, and closes when it is done.
 * @param {object} question
 * @param {string} question.title
 * @param {string} question.label Of the button that says yes.
 * @param {(order: Order | null) => Child} question.body
 * @param {() => Request} question.order
 * @param {boolean} [question.isDangerous]
 * @param {string} [question.leadsTo] The view that replaces one whose object the order removes.
 */
export function confirm({ title, label, body, order: describe, isDangerous, leadsTo }) {
  /** @type {Order | null} */
  let order = null;
  /** @type {Dialog} */
  const dialog = {
    title,
    body: () => [h("fieldset.stack", { disabled: order?.tone === "busy" }, body(order)), order && progress(order)],
    buttons: () => [
      button(order ? "Close" : "Cancel", closeDialog),
      submitButton(label, order, isDangerous ? "destructive" : "primary"),
    ],
    submit: () => {
      if (order?.tone === "busy") return;
      if (leadsTo) location.hash = leadsTo;
      order = give({ ...describe(), then: () => isOpen(dialog) && closeDialog() }, dialog);
    },
  };
  openDialog(dialog);
}

export function toasts() {
  const items = [...orders]
    .filter((it) => !isOpen(it.dialog))
    .map((order) => {
      const { title, tone, result, steps, warnings } = order;
      const detail = { busy: steps.at(-1)?.text, bad: result, good: warnings.join("\n") }[tone];
      const sign = warnings.length > 0 ? "warn" : tone;
      const head = tone === "good" ? prose(result) : h("strong", tone === "bad" ? `${title} failed` : title);
      const text = h("div", h("p", head), detail && h("p.muted", prose(detail)));
      return h(
        `div.toast.${sign}`,
        { key: order },
        icon(sign),
        text,
        iconButton("close", "Dismiss", () => dismiss(order)),
      );
    });
  return h("aside.toasts", { "aria-label": "Orders" }, items);
}
