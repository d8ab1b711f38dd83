// The small parts that all views share.

import { h } from "./dom.js";
import * as format from "./format.js";
import { icon } from "./icons.js";
import { announce, redraw, store } from "./store.js";

/** @import { Child, Children } from "./dom.js" */
/** @import { IconName } from "./icons.js" */
/** @import { Loaded } from "./store.js" */
/** @import { Readings, Tone } from "./types.js" */

/** @typedef {{readings?: Readings, stale: string}} Measured */

const SENSORS = new Set(["temperature", "power", "frequency", "throttled"]);
const COPIED_MS = 2000;
let copied = { text: "", at: 0 };

/** @param {{label: string, tone: Tone}} state */
export function badge({ label, tone }) {
  return h(`span.badge.${tone}`, icon(tone), label);
}

/** A sentence of the board. It marks commands and names with backticks. @param {string} text */
export function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));
}

/** Text for screen readers only. @param {string} text */
export const unseen = (text) => h("span.unseen", text);
/** @param {Children} content */
export const muted = (...content) => h("span.muted", content);

/** @param {{title: string, above?: Child, beside?: Child, below?: Child, actions?: Child}} parts */
export function heading({ title, above, beside, below, actions }) {
  const name = h("div.heading-name", h("h1", { tabindex: -1 }, title), beside);
  return h("div.heading", h("div", above, name, below && h("p.muted", below)), h("div.actions", actions));
}

/** @param {string} title @param {Child} tools @param {Children} content */
export function section(title, tools, ...content) {
  const head = h("div.section-head", h("h2", title), tools);
  return h("section", { key: title, "aria-label": title }, head, content);
}

/** @param {string} title @param {Children} content */
export function empty(title, ...content) {
  return h("div.card.empty", h("span.sprig", h("i.leaf"), h("i.leaf"), h("i.leaf")), h("strong", title), content);
}

/** @param {Tone} tone @param {Children} content */
export function callout(tone, ...content) {
  const sign = icon(tone === "off" ? "note" : tone);
  return h(`div.callout.${tone}`, { role: tone === "bad" ? "alert" : null }, sign, h("div", content));
}

export function loading() {
  return h("div.card.loading", { "aria-busy": "true" }, unseen("Loading"), h("i"), h("i"), h("i"));
}

/**
 * Shows an answer, or that it is on its way, or why it failed.
 * @template T @param {Loaded<T>} answer @param {(data: T) => Child} view
 */
export function loaded({ data, error }, view) {
  if (data === undefined) return error ? callout("warn", "This cannot be loaded: ", prose(error)) : loading();
  const isOld = error !== "" && !store.broken;
  const warning = isOld && callout("warn", "This may be out of date: ", prose(error));
  return h("div.stack", warning, h("div.stack", { class: isOld && "stale" }, view(data)));
}

/**
 * @param {string} label
 * @param {() => void} onclick
 * @param {{icon?: IconName, kind?: string, name?: string}} [options]
 */
export function button(label, onclick, options = {}) {
  const props = { type: "button", class: options.kind, onclick, "aria-label": options.name };
  return h("button.button", props, options.icon && icon(options.icon), label);
}

/** @param {IconName} name @param {string} label @param {() => void} onclick */
export function iconButton(name, label, onclick) {
  return h("button.button.quiet.square", { type: "button", "aria-label": label, title: label, onclick }, icon(name));
}

/** @param {string} label @param {string} text */
export function copyButton(label, text) {
  const isCopied = copied.text === text && Date.now() - copied.at < COPIED_MS;
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
      copied = { text, at: Date.now() };
      announce("Copied.");
    } catch {
      // The browser refuses, so the text is selected for the keyboard.
      const source = [...document.querySelectorAll("pre")].find((it) => it.textContent === text);
      if (source) getSelection()?.selectAllChildren(source);
      announce("The browser does not allow copying. The text is selected.");
    }
    redraw();
  };
  return button(isCopied ? "Copied" : label, copy, { icon: isCopied ? "check" : "copy" });
}

/**
 * One choice of few.
 * @template T
 * @param {string} label
 * @param {[T, string][]} choices
 * @param {T} chosen
 * @param {(value: T) => void} choose
 */
export function segments(label, choices, chosen, choose) {
  const buttons = choices.map(([value, text]) => {
    const onclick = () => {
      choose(value);
      redraw();
    };
    return h("button", { type: "button", "aria-pressed": String(value === chosen), onclick }, text);
  });
  return h("div.segments", { role: "group", "aria-label": label }, buttons);
}

/**
 * The properties that tie an input to one field of `form`.
 * @template {object} T @param {T} form @param {keyof T} name
 */
export function bind(form, name) {
  const property = typeof form[name] === "boolean" ? "checked" : "value";
  const oninput = (/** @type {any} */ event) => {
    form[name] = event.target[property];
    redraw();
  };
  return { [property]: form[name], oninput };
}

/** @param {[string, string][]} choices */
export function options(choices) {
  return choices.map(([value, text]) => h("option", { key: value, value }, text));
}

/** @param {string} label @param {import("./dom.js").View} input @param {Child} [hint] */
export function field(label, input, hint) {
  const id = `field-${label.toLowerCase().replace(/\W+/g, "-")}`;
  Object.assign(input.props, { id, "aria-describedby": hint ? `${id}-hint` : null });
  return h("div.field", h("label", { for: id }, label), input, hint && h("p.hint", { id: `${id}-hint` }, hint));
}

/** @param {string} label @param {{text: string}} filter */
export function search(label, filter) {
  return h("input.search", { type: "search", "aria-label": label, placeholder: label, ...bind(filter, "text") });
}

/** Whether `text` has every word of the filter. @param {{text: string}} filter @param {string} text */
export function matches(filter, text) {
  const words = filter.text.toLowerCase().split(/\s+/);
  return words.every((word) => text.toLowerCase().includes(word));
}

/** @param {([string, Child] | false | undefined)[]} pairs */
export function facts(pairs) {
  const rows = pairs.map((pair) => pair && h("div", h("dt", pair[0]), h("dd", pair[1])));
  return h("dl.card.facts", rows);
}

/** @param {number} share @param {string} [tone] */
export function bar(share, tone = share >= 0.9 ? "bad" : share >= 0.8 ? "warn" : "") {
  return h("span.bar", { class: tone, vars: { share: Math.min(share, 1).toFixed(3) } });
}

/**
 * One metric. A missing one shows that it is missing, and an old one that it is old.
 * @param {Measured} source @param {string} name @param {(value: number) => Child} [view]
 */
export function reading({ readings, stale }, name, view = (value) => format.metric(name, value)) {
  const [value, reason] = [readings?.values[name], readings?.missing[name]];
  if (value !== undefined) {
    const props = { class: stale && "stale", title: stale ? `Out of date: ${stale}` : null };
    return h("span.reading", props, view(value), stale && unseen(" (out of date)"));
  }
  if (!reason) return h("span.reading.muted", { title: stale || null }, "–");
  const word = SENSORS.has(name) ? "no sensor" : "not measured";
  return h("span.reading.missing", { title: reason }, word, unseen(`: ${reason}`));
}
