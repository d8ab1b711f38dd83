// Views describe elements, and `render` changes only what differs. So focus, scroll and selection survive an update.
// Strings become text nodes and attribute values, and are never parsed as HTML.

/**
 * `key` identifies an element among its siblings. `vars` sets custom properties of CSS. `onNAME` listens for an event.
 * `mounted` and `updated` get the element once it is in the document.
 * @typedef {Record<string, any>} Props
 */
/** @typedef {View | string | number | null | undefined | false | Children} Child */
/** @typedef {Child[]} Children */

const SVG_TAGS = new Set(["svg", "path", "line"]);
const NOT_ATTRIBUTES = new Set(["key", "mounted", "updated"]);
const TEXT = "#text";

/** The description of one element or text. */
export class View {
  /** @param {string} tag @param {Props} props @param {View[]} children */
  constructor(tag, props, children) {
    this.tag = tag;
    this.props = props;
    this.children = children;
    /** @type {any} */
    this.node = null;
  }
}

/** @type {WeakMap<Element, View[]>} */
const rendered = new WeakMap();
/** @type {WeakMap<EventTarget, Props>} */
const listeners = new WeakMap();
/** @type {(() => void)[]} */
let hooks = [];

/**
 * Describes an element: `h("a.button", {href}, "Open")`. The properties may be left out.
 * @param {string} selector @param {Props | Child} [first] @param {Children} rest
 */
export function h(selector, first, ...rest) {
  const [tag, ...classes] = selector.split(".");
  const hasProps = typeof first === "object" && first !== null && first.constructor === Object;
  /** @type {Props} */
  const props = hasProps ? { .../** @type {Props} */ (first) } : {};
  props.class = [...classes, props.class].filter(Boolean).join(" ") || null;
  return new View(tag, props, flatten(hasProps ? rest : [/** @type {Child} */ (first), rest], []));
}

/** Makes the content of `root` equal to `content`. @param {Element} root @param {Child} content */
export function render(root, content) {
  const views = flatten([content], []);
  patchChildren(root, rendered.get(root) ?? [], views);
  rendered.set(root, views);
  const due = hooks;
  hooks = [];
  for (const hook of due) hook();
}

/**
 * An absent child keeps its place as an empty text, so that its siblings keep their elements.
 * @param {Children} children @param {View[]} views
 */
function flatten(children, views) {
  for (const child of children) {
    if (Array.isArray(child)) flatten(child, views);
    else if (child instanceof View) views.push(child);
    else views.push(new View(TEXT, { text: child === false ? "" : String(child ?? "") }, []));
  }
  return views;
}

/** @param {Element} parent @param {View[]} before @param {View[]} after */
function patchChildren(parent, before, after) {
  const keyed = new Map(before.filter((it) => it.props.key !== undefined).map((it) => [it.props.key, it]));
  const plain = before.filter((it) => it.props.key === undefined);
  const unused = new Set(before);
  let position = 0;
  for (const view of after) {
    const old = view.props.key === undefined ? plain[position++] : keyed.get(view.props.key);
    patch(old?.tag === view.tag && unused.delete(old) ? old : null, view);
  }
  for (const old of unused) old.node.remove();
  let next = parent.firstChild;
  for (const { node } of after) {
    // Moving an element would take the focus from it, so its siblings move around it.
    if (node === next || (node.parentNode === parent && node.contains(document.activeElement))) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {View | null} old @param {View} view */
function patch(old, view) {
  if (old === view) return;
  const { tag, props } = view;
  if (tag === TEXT) {
    view.node = old?.node ?? document.createTextNode(props.text);
    if (old && old.props.text !== props.text) view.node.data = props.text;
    return;
  }
  const node = (view.node = old?.node ?? create(tag));
  const before = old?.props ?? {};
  patchChildren(node, old?.children ?? [], view.children);
  listeners.set(node, props);
  for (const name in before) if (!(name in props)) set(node, name, null, before[name]);
  for (const name in props) if (props[name] !== before[name]) set(node, name, props[name], before[name]);
  if (!old && props.mounted) hooks.push(() => props.mounted(node));
  if (props.updated) hooks.push(() => props.updated(node));
}

/** @param {string} tag */
function create(tag) {
  return SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
}

/** @param {any} node @param {string} name @param {any} value @param {any} before */
function set(node, name, value, before) {
  if (NOT_ATTRIBUTES.has(name)) return;
  if (name.startsWith("on")) {
    if (!before) node.addEventListener(name.slice(2), dispatch);
  } else if (name === "vars") {
    for (const key in { ...before, ...value }) {
      if (value?.[key] !== before?.[key]) node.style.setProperty(`--${key}`, value?.[key] ?? "");
    }
  } else if (name === "value" && node.tagName !== "OPTION") {
    if (node.value !== value) node.value = value ?? "";
  } else if (name === "checked") {
    node.checked = Boolean(value);
  } else if (value === null || value === undefined || value === false) {
    node.removeAttribute(name);
  } else {
    node.setAttribute(name, value === true ? "" : value);
  }
}

/** @param {Event} event */
function dispatch(event) {
  if (event.currentTarget) listeners.get(event.currentTarget)?.[`on${event.type}`]?.(event);
}
