// The file of a service, and its history with the changes of each revision.

import { url } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { confirm, consent, orderButton } from "./orders.js";
import { load } from "./store.js";
import { bind, callout, copyButton, empty, loaded, muted, prose, section } from "./widgets.js";

/** @import { Service } from "./model.js" */
/** @import { Revision, RevisionFiles } from "./types.js" */

/** A revision changes only if its service is removed and ordered again. */
const REVISION_MS = 60_000;

/** Old boards record no time. @param {Revision} revision @param {(ms: number) => string} show */
const timeOf = ({ at }, show) => (at ? show(at * 1000) : "at an unknown time");

/** @param {Service} service @param {(newestFirst: Revision[]) => import("./dom.js").Child} view */
function withRevisions({ name }, view) {
  return loaded(load(url`/v1/services/${name}/revisions`, 10_000), (/** @type {Revision[]} */ list) =>
    list.length ? view([...list].sort((a, b) => b.number - a.number)) : empty("No revision of this service is kept"),
  );
}

/** @param {Service} service @param {string} number Empty: the present revision. */
export function fileTab(service, number) {
  return withRevisions(service, (list) => {
    const revision = list.find((it) => (number ? String(it.number) === number : it.is_present)) ?? list[0];
    const answer = load(url`/v1/services/${service.name}/revisions/${revision.number}`, REVISION_MS);
    const pull = (/** @type {RevisionFiles} */ { kind }) =>
      kind === "compose" && orderButton("Update images", () => askPull(service), { icon: "pull" });
    return loaded(answer, (/** @type {RevisionFiles} */ it) => [
      h(
        "div.spread",
        muted(`Revision ${revision.number}, deployed ${timeOf(revision, format.ago)}. Secrets are hidden.`),
        pull(it),
      ),
      !revision.is_present &&
        callout(
          "off",
          "This is not the revision that runs. ",
          h("a", { href: `${service.href}/file` }, "Show that one"),
        ),
      it.files.map((file) => listing(file.name, file.text)),
      it.settings && listing("Settings", it.settings),
    ]);
  });
}

/** @param {string} title @param {string} text */
function listing(title, text) {
  const lines = text.split(/(?<=\n)/).map((line) => {
    const [, indent, key, rest] = /^(\s*(?:- )?)([\w.-]+(?=:\s| = |:$))?(.*)$/s.exec(line) ?? [];
    return h("span", { class: line.trimStart().startsWith("#") && "comment" }, indent, key && h("b", key), rest);
  });
  const head = h("div.listing-head", h("h2", title), copyButton("Copy", text));
  return h(
    "div.card",
    { key: title },
    head,
    h("pre.listing.numbered", { tabindex: 0, role: "group", "aria-label": title }, lines),
  );
}

/** @param {Service} service @param {string} number The revision whose changes are shown. Empty: the newest. */
export function historyTab(service, number) {
  return withRevisions(service, (list) => {
    const chosen = list.find((it) => String(it.number) === number) ?? list[0];
    const items = list.map((it) => {
      const props = { href: `${service.href}/history/${it.number}`, "aria-current": it === chosen ? "true" : null };
      const name = h("span", h("strong", `Revision ${it.number}`), it.is_present && h("span.tag.good", "present"));
      const time = h("time.muted", { title: timeOf(it, format.moment) }, timeOf(it, format.ago));
      const changes = h("span.muted", prose([it.cause, it.changes].filter(Boolean).join(": ")));
      return h("li", { key: it.number }, h("a", props, h("span.spread", name, time), changes));
    });
    const older = list[list.indexOf(chosen) + 1];
    return h(
      "div.columns.history",
      section("Revisions", null, h("ol.card.revisions", items)),
      changesOf(service, chosen, older),
    );
  });
}

/** @param {Service} service @param {Revision} revision @param {Revision | undefined} older */
function changesOf(service, revision, older) {
  const tools = h(
    "div.actions",
    h("a.button.small", { href: `${service.href}/file/${revision.number}` }, "Show file"),
    !revision.is_present &&
      orderButton("Roll back", () => askRollback(service, revision.number), { icon: "restart", kind: "small" }),
  );
  const head = h(
    "div.listing-head",
    muted(
      `Ordered ${timeOf(revision, format.moment)}`,
      revision.operator && [" by ", h("code", revision.operator.slice(0, 12))],
      revision.is_revoked && h("span.tag.warn", "revoked operator"),
    ),
  );
  const content = older
    ? diff(service, older, revision)
    : h("p.padded.muted", "This is the oldest revision that is kept.");
  return section(`Changes in revision ${revision.number}`, tools, h("div.card", head, content));
}

/** @param {Service} service @param {Revision} from @param {Revision} to */
function diff({ name }, from, to) {
  const answer = load(url`/v1/services/${name}/diff?from=${from.number}&to=${to.number}`, REVISION_MS);
  return loaded(answer, (/** @type {{diff: string}} */ it) => {
    if (!it.diff.trim()) return h("p.padded.muted", "The files are the same.");
    const kindOf = (/** @type {string} */ line) =>
      /^(@@|\+\+\+ |--- )/.test(line) ? "comment" : { "+": "added", "-": "removed" }[line[0]];
    const lines = it.diff.split(/(?<=\n)/).map((line) => h("span", { class: kindOf(line) }, line));
    return h("pre.listing", { tabindex: 0, role: "group", "aria-label": "Differences" }, lines);
  });
}

/**
 * @param {Service} service
 * @param {number} number The revision that is to run again.
 * @param {object} [known]
 * @param {boolean} [known.isUndo] Whether newer images have replaced that revision.
 * @param {boolean} [known.hasData] False if no board has kept its data.
 */
export function askRollback({ name }, number, { isUndo = false, hasData = true } = {}) {
  const form = { setAside: false, withData: false };
  confirm({
    title: isUndo ? `Undo the update of ${name}?` : `Roll ${name} back to revision ${number}?`,
    label: isUndo ? "Undo" : "Roll back",
    body: (order) => [
      h("p", `The service starts again with ${isUndo ? "its old images" : "the file and the images of that revision"}.`),
      hasData &&
        h(
          "label.check",
          h("input", { type: "checkbox", ...bind(form, "withData") }),
          `Also return to the data ${isUndo ? "from before the update" : "of that revision"}, and set the newer data aside`,
        ),
      consent(order, form),
    ],
    order: () => ({
      title: `Rolling back ${name}`,
      path: url`/v1/services/${name}/rollback`,
      body: { revision: number, set_aside: form.setAside, with_data: form.withData },
    }),
  });
}

/** @param {Service} service */
export function askPull({ name }) {
  confirm({
    title: `Update the images of ${name}?`,
    label: "Update",
    body: () => h("p", "It gets the newest images for its tags. If they fail their trial, the service returns to the old images."),
    order: () => ({ title: `Updating ${name}`, path: url`/v1/services/${name}/pull` }),
  });
}
