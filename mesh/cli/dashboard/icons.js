// Line icons on a grid of 16. Each tone has its own shape, so that colour is never the only sign.

import { h } from "./dom.js";

const RING = "M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 0 0 0-12.5z";
const SHIELD = "M8 1.6l5.3 1.9v4.1c0 3.2-2.1 5.6-5.3 6.8c-3.2-1.2-5.3-3.6-5.3-6.8V3.5z";

const PATHS = {
  good: `${RING}M5.4 8.2l1.8 1.8l3.4-3.8`,
  warn: "M8 2.2l6.3 11.1H1.7zM8 6.6v3M8 11.4v.1",
  bad: "M5.4 1.8h5.2l3.6 3.6v5.2l-3.6 3.6H5.4l-3.6-3.6V5.4zM6 6l4 4M10 6l-4 4",
  busy: "M8 1.75A6.25 6.25 0 1 1 1.75 8",
  off: `${RING}M5.5 8h5`,
  note: `${RING}M8 7.5V11M8 5.1v.1`,
  unknown: `${RING}M6.3 6.4a1.75 1.75 0 1 1 2.6 1.5c-.6.35-.9.6-.9 1.2M8 11.2v.1`,
  safe: `${SHIELD}M5.7 8l1.6 1.6l3-3.3`,
  unsafe: `${SHIELD}M8 5v3.3M8 10.6v.1`,
  shield: SHIELD,
  master: "M2.5 12.5h11M2.8 10L2 4.5l3.4 2.2L8 3l2.6 3.7L14 4.5L13.2 10z",
  voter:
    "M4 2.5h8a1.5 1.5 0 0 1 1.5 1.5v8a1.5 1.5 0 0 1-1.5 1.5H4A1.5 1.5 0 0 1 2.5 12V4A1.5 1.5 0 0 1 4 2.5zM5.5 8.2l1.7 1.7l3.3-3.7",
  plus: "M8 3v10M3 8h10",
  close: "M4 4l8 8M12 4l-8 8",
  check: "M3.5 8.5l3 3l6-7",
  arrow: "M3 8h10M9 4l4 4l-4 4",
  sort: "M8 3v10M4.5 9.5L8 13l3.5-3.5",
  start: "M4.5 2.8v10.4L13 8z",
  stop: "M3.75 3.75h8.5v8.5h-8.5z",
  restart: "M13.3 8.8A5.4 5.4 0 1 1 12 4.4l1.3 1.4M13.5 2.5V6H10",
  move: "M2.5 5h10M10 2.5L12.5 5L10 7.5M13.5 11h-10M6 8.5L3.5 11L6 13.5",
  scale: "M8 2l6 3l-6 3l-6-3zM2 8l6 3l6-3M2 11l6 3l6-3",
  edit: "M2.5 13.5l.7-3.2l7.6-7.6l2.5 2.5l-7.6 7.6zM9.3 4.2l2.5 2.5",
  remove: "M2.5 4.25h11M6 4V2.25h4V4M3.9 4.5l.6 9.25h7l.6-9.25",
  copy: "M5.75 5.75h8v8h-8zM10.25 3.5V2.25h-8v8H3.5",
  pull: "M8 2.5v8M4.5 7L8 10.5L11.5 7M3 13.5h10",
  open: "M6.5 3.5h-4v10h10v-4M9.5 2.5h4v4M13.5 2.5L7.5 8.5",
  folder: "M1.75 3.25h4.5l1.5 1.75h6.5v7.75H1.75z",
  file: "M3.75 1.75h5.5l3 3v9.5h-8.5zM9 2v3h3",
  logs: "M2.5 4h11M2.5 8h11M2.5 12h6.5",
  theme: `${RING}M8 4.5a3.5 3.5 0 0 1 0 7zM9 6v4M10 6.5v3`,
  leave: "M6.5 2.5h-4v11h4M6.5 8H14M11 5l3 3l-3 3",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return h(`svg.icon.icon-${name}`, { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));
}
