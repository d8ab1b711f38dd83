// Newer images: their mark, the update, and the way back.

import { url } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { give, orderButton, refusal } from "./orders.js";
import { askPull, askRollback } from "./revisions.js";
import { load } from "./store.js";
import { callout, muted, prose } from "./widgets.js";

/** @import { Service } from "./model.js" */
/** @import { ImageCheck, Revision } from "./types.js" */

/** The server asks the registries far less often. */
const CHECKS_MS = 5000;
/** After this time, an update is undone from the history. */
const UNDO_MS_MAX = 7 * 86_400_000;

/** @param {Service} service @returns {ImageCheck | undefined} */
function checkOf({ name }) {
  const all = load("/v1/images", CHECKS_MS).data ?? {};
  return Object.hasOwn(all, name) ? all[name] : undefined;
}

/** @param {Service} service @param {string} [image] The default is any. */
export function newerMark(service, image) {
  const isNewer = checkOf(service)?.newer.some((it) => image === undefined || it === image);
  return isNewer && h("span.tag.good", "newer image");
}

/** When the registries were asked, and the button that asks now. @param {Service} service */
export function imageTools(service) {
  const check = checkOf(service);
  const ask = () =>
    give({ title: `Checking the images of ${service.name}`, path: url`/v1/services/${service.name}/check-images` });
  const result = check?.failure
    ? muted("No check for newer images: ", prose(check.failure))
    : check && muted(`Images checked ${format.ago(check.at * 1000)}`);
  return h("div.actions", result, orderButton("Check now", ask, { kind: "small" }));
}

/** @param {Service} service */
export function updateOffers(service) {
  const newer = checkOf(service)?.newer ?? [];
  /** @type {Revision[]} */
  const revisions = (!refusal() && load(url`/v1/services/${service.name}/revisions`, 10_000).data) || [];
  const update = revisions.find(
    (it) => it.is_present && it.cause === "pull" && Date.now() - it.at * 1000 < UNDO_MS_MAX,
  );
  const before = revisions.find((it) => it.number === update?.previous);
  if (service.instances[0].update === "on-trial") return [null, null];
  return [
    newer.length > 0 &&
      offer(
        ["There is a newer ", h("code", newer.join(", ")), "."],
        orderButton("Update", () => askPull(service), { icon: "pull", kind: "small" }),
      ),
    update &&
      before &&
      offer(
        `Its images were updated ${format.ago(update.at * 1000)}.`,
        orderButton("Undo", () => askRollback(service, before.number, { isUndo: true }), {
          icon: "restart",
          kind: "small",
        }),
      ),
  ];
}

/** @param {import("./dom.js").Child} text @param {import("./dom.js").Child} action */
function offer(text, action) {
  return h("div.offer", callout("off", h("div.spread", h("span", text), action)));
}
