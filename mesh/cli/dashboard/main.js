// The frame of the page, and the choice of the view by the address.

import { boardView } from "./board.js";
import { boardsView } from "./boards.js";
import { clustersView, isFederated } from "./clusters.js";
import { dialogView } from "./dialog.js";
import { h, render } from "./dom.js";
import { runButton } from "./editor.js";
import { eventsView } from "./events.js";
import * as format from "./format.js";
import { loginView, logOut, start } from "./login.js";
import { releaseLogs } from "./logs.js";
import { meshOf } from "./model.js";
import { refusal, toasts } from "./orders.js";
import { overview, verdict } from "./overview.js";
import { rolloutsView } from "./rollouts.js";
import { serviceView } from "./service.js";
import { servicesView } from "./services.js";
import { announce, onRedraw, redraw, store } from "./store.js";
import { button, callout, empty, heading, iconButton, loading, prose, unseen } from "./widgets.js";

/** @import { Mesh } from "./model.js" */

/** @type {Record<string, string>} */
const PLACES = {
  "": "Overview",
  services: "Services",
  boards: "Boards",
  clusters: "Clusters",
  rollouts: "Rollouts",
  events: "Events",
};
const root = /** @type {HTMLElement} */ (document.getElementById("page"));

/** The object that the last drawing showed, and the last verdict that was announced. */
const drawn = { object: "", verdict: "" };

function address() {
  try {
    return location.hash.replace(/^#\/?/, "").split("/").map(decodeURIComponent);
  } catch {
    return [location.hash];
  }
}

/** @param {Mesh} mesh @param {string[]} parts */
function view(mesh, [place, name = "", tab = "", ...items]) {
  if (place === "") return overview(mesh);
  if (place === "services") return name ? serviceView(mesh, name, tab, items) : servicesView(mesh);
  if (place === "boards") return name ? boardView(mesh, name) : boardsView(mesh);
  if (place === "clusters") return clustersView();
  if (place === "rollouts") return rolloutsView();
  if (place === "events") return eventsView(mesh);
  return [
    heading({ title: "Not found" }),
    empty("There is no such page", h("a", { href: "#/" }, "Go to the overview")),
  ];
}

/** @param {Mesh | null} mesh @param {string} place */
function header(mesh, place) {
  const problems = mesh?.problems.length ?? 0;
  const places = Object.entries(PLACES).filter(([path]) => path !== "clusters" || (mesh && isFederated()));
  const links = places.map(([path, title]) => {
    const mark = path === "" && problems > 0 && h("span.count", { "aria-hidden": "true" }, problems);
    return h("a", { href: `#/${path}`, "aria-current": path === place ? "page" : null }, title, mark);
  });
  const link = store.broken ? "Offline" : mesh ? "Live" : "Connecting";
  return h(
    "header.top",
    button("Skip to content", focusTitle, { kind: "skip" }),
    h(
      "a.brand",
      { href: "#/" },
      h("img", { src: "icon.svg", alt: "Hedgerow", width: 26, height: 26 }),
      h("span", mesh?.status.mesh_name),
    ),
    h("nav", { "aria-label": "Main" }, links),
    h(
      "div.tools",
      h("span.link", { class: link.toLowerCase() }, unseen("Connection: "), h("span", link)),
      iconButton("theme", "Switch theme", () => dispatchEvent(new Event("switch-theme"))),
      iconButton("leave", "Log out", () => logOut()),
      runButton("Run a service"),
    ),
  );
}

function banners() {
  const age = store.status && `What you see is from ${format.clock(store.statusAt)}. `;
  const [broken, why] = [store.broken, refusal()];
  return [
    broken &&
      h("div.banner", callout("warn", h("strong", "No connection: "), prose(broken), ". ", age, "Trying again.")),
    why && h("p.read-only", h("span.tag", "Read only"), h("span", prose(format.capital(why)))),
  ];
}

function focusTitle() {
  root.querySelector("h1")?.focus({ preventScroll: true });
}

function draw() {
  const parts = address();
  const mesh = store.session && store.status && meshOf(store.status);
  const object = parts.slice(0, 2).join("/");
  const content = mesh ? view(mesh, parts) : [h("h1.unseen", "Loading"), loading(), loading()];
  const main = h("main", banners(), h("div.view", { key: object, class: store.broken && "stale" }, content));
  render(root, store.session ? [header(mesh, parts[0]), main, toasts(), dialogView()] : loginView());
  releaseLogs();

  const now = mesh ? verdict(mesh) : null;
  // A small mesh is never fully protected, so that warning is no news.
  const alarm = now && !["good", "warn"].includes(now.tone) && now.title;
  const title = [alarm, mesh && (parts[1] || PLACES[parts[0]]), mesh?.status.mesh_name, "Hedgerow"]
    .filter(Boolean)
    .join(" · ");
  if (document.title !== title) document.title = title;
  if (now && drawn.verdict && now.title !== drawn.verdict) announce(now.title);
  if (object !== drawn.object) {
    scrollTo(0, 0);
    focusTitle();
  }
  Object.assign(drawn, { object, verdict: now?.title ?? "" });
}

onRedraw(draw);
addEventListener("hashchange", () => (location.hash.startsWith("#login=") ? start() : redraw()));
// Ages such as "5 s ago" go on, and answers are asked again, also while nothing arrives.
setInterval(redraw, 1000);
start();
drawn.object = address().slice(0, 2).join("/");
redraw();
