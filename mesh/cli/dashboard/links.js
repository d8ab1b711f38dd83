// The links that open an application.

import { url } from "./api.js";
import { h } from "./dom.js";
import { icon } from "./icons.js";
import { load, store } from "./store.js";

/** @import { Service } from "./model.js" */
/** @import { Route } from "./types.js" */

const LINKS_MAX = 3;
const ROUTES_MS = 30_000;
const PROXY_LINKS_MS = 600_000;
const TLS_PORTS = [443, 8443, 9443];
/** The usual ports of SSH, mail, DNS, file sharing, brokers and databases. */
const OTHER_PORTS = [
  22, 25, 53, 139, 445, 465, 587, 993, 1883, 2379, 3306, 5432, 5672, 6379, 8883, 11211, 22000, 27017,
];

/** One link for each port that may have a page. @param {Service} service */
export function openButtons(service) {
  const all = addressesOf(service).slice(0, LINKS_MAX);
  return all.map((it) => {
    const label = all.length > 1 ? `Open ${it.port ? `:${it.port}` : it.origin}` : "Open";
    return h("a.button", { ...external(it), key: it.href }, icon("open"), label);
  });
}

/** For a row of a table. @param {Service} service */
export function openLink(service) {
  const [first] = addressesOf(service);
  return first && h("a.open", { ...external(first), "aria-label": `Open ${service.name}` }, icon("open"));
}

/** The application must not reach this page through `opener`. @param {URL} address */
const external = ({ href }) => ({ href, title: href, target: "_blank", rel: "noopener noreferrer" });

/** @param {Service} service @returns {URL[]} */
function addressesOf({ name, instances }) {
  const { published = [], bound = [], addresses = [], job } = instances[0];
  if (job || instances.every((it) => it.state === "stopped")) return [];
  const floating = addresses[0]?.split("/")[0];
  const host = floating?.includes(":") ? `[${floating}]` : (floating ?? boardHost());
  const ports = [
    ...published.map((it) => it.replace("=", `=${host}:`)),
    ...bound.filter((it) => !/=(127\.|\[::1\])/.test(it)),
  ];
  /** @type {Route[]} */
  const routes = (ports.length > 0 && load("/v1/routes", ROUTES_MS).data) || [];
  const direct = ports.flatMap((pair) => {
    const [port, address] = pair.split("=");
    const own = routes.filter((it) => it.service === name && it.port === port);
    // The name of a port of a compose file ends with its number in the container.
    const number = Number(/_(\d+)$/.exec(port)?.[1] ?? address.split(":").at(-1));
    if (OTHER_PORTS.includes(number) || (own.length > 0 && own.every((it) => it.protocol === "udp"))) return [];
    return `${TLS_PORTS.includes(number) ? "https" : "http"}://${address}/`;
  });
  const hasProxy = store.status?.workloads.some((it) => it.published?.some((port) => /=(80|443)$/.test(port)));
  /** @type {string[]} */
  const named = (hasProxy && load(url`/v1/services/${name}/links`, PROXY_LINKS_MS).data) || [];
  return [...new Set([...named, ...direct])].filter((it) => URL.canParse(it)).map((it) => new URL(it));
}

/** Every board answers on a published port. The server of this page may be a laptop or a proxy, which does not. */
function boardHost() {
  const boards = (store.status?.nodes ?? [])
    .filter((it) => it.state === "up")
    .sort((a, b) => Number(b.me) - Number(a.me));
  const ips = boards
    .flatMap((it) => it.addresses)
    .flatMap((it) => /^\/ip4\/(?!127\.)([\d.]+)\/(?!.*p2p-circuit)/.exec(it)?.[1] ?? []);
  const names = boards.flatMap((it) => [it.name, `${it.name}.local`]);
  if ([...ips, ...names].includes(location.hostname)) return location.hostname;
  return ips.find((it) => it.startsWith("192.168.")) ?? ips[0] ?? location.hostname;
}
