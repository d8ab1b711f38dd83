// How the clients of a service are shared among its instances.

import { url } from "./api.js";
import { h } from "./dom.js";
import { percent } from "./format.js";
import { confirm, orderButton } from "./orders.js";
import { load } from "./store.js";
import { bar, bind, field, loaded, muted, options, section } from "./widgets.js";

/** @import { Service } from "./model.js" */
/** @import { Route } from "./types.js" */

/** @type {Record<string, string>} */
const POLICIES = { equal: "Equal shares", cpu: "By free CPU", latency: "By latency", manual: "By weights" };

const WEIGHT_MAX = 255;

/** @param {Service} service */
export function routing(service) {
  const hasPorts = service.instances.some((it) => it.endpoints.length > 0 || it.published);
  if (!hasPorts || service.instances.length < 2) return null;
  const answer = load("/v1/routes", 3000);
  /** @type {Route[]} */
  const all = answer.data ?? [];
  const routes = all.filter((it) => it.service === service.name);
  if (routes.length === 0 && !answer.error) return null;
  const tools = routes.length > 0 && orderButton("Change routing", () => change(service, routes[0]), { kind: "small" });
  const cards = () => h("div.charts", { "data-count": routes.length }, routes.map(card));
  return section("Routing", tools, loaded(answer, cards));
}

/** @param {Route} route */
function card({ port, protocol, published, policy, targets }) {
  const rows = targets.map(({ instance, board, weight, share }) =>
    h(
      "li",
      { key: `${instance} ${board}` },
      h("span", instance, muted(` on ${board}`), weight !== null && h("span.tag", `weight ${weight}`)),
      bar(share, ""),
      h("b.reading", percent(share)),
    ),
  );
  const title = h("h3", port, h("span.tag", `${protocol.toUpperCase()} ${published ?? ""}`));
  const body = rows.length ? h("ul.shares", rows) : h("p.muted", "No instance answers on this port.");
  return h(
    "div.card.padded.stack",
    { key: `${port} ${protocol}` },
    h("div.spread", title, muted(POLICIES[policy] ?? policy)),
    body,
  );
}

/** @param {Service} service @param {Route} route */
function change({ name, instances }, route) {
  const form = { policy: route.policy };
  // The weight of an instance that does not serve is not known. An empty field keeps it.
  const weights = Object.fromEntries(instances.map(({ instance }) => [instance, ""]));
  for (const { instance, weight } of route.targets) weights[instance] = String(weight ?? 1);
  const weight = (/** @type {string} */ instance) =>
    field(
      `Weight of ${instance}`,
      h("input", { type: "number", min: 0, max: WEIGHT_MAX, placeholder: "unchanged", ...bind(weights, instance) }),
    );
  const numbers = () =>
    Object.fromEntries(Object.entries(weights).flatMap(([instance, text]) => (text ? [[instance, Number(text)]] : [])));
  confirm({
    title: `Change the routing of ${name}`,
    label: "Apply",
    body: () => [
      field(
        "Policy",
        h("select", bind(form, "policy"), options([...Object.entries(POLICIES), ["auto", "As its file says"]])),
      ),
      form.policy === "manual" && [
        h("div.fields", Object.keys(weights).map(weight)),
        h("p.hint", "An instance with weight 0 gets new clients only while no other one serves."),
      ],
    ],
    order: () => ({
      title: `Changing the routing of ${name}`,
      path: url`/v1/services/${name}/route`,
      body: form.policy === "manual" ? { weights: numbers() } : form,
    }),
  });
}
