// One visit of the dashboard. `tests/system/dashboard.rs` starts the boards, and describes them on standard input.
// With HEDGEROW_SCREENSHOTS=FOLDER, it also saves each view.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { get } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { DESK, PATIENCE_MS, PHONE, examine, found, launch, open } from "./browser.mjs";
import { button, furtherViews, go, goToRow, heading, link, meshViews, row } from "./views.mjs";

const PAGE_BYTES_MAX = 200_000;
/** An order may wait for a crash loop. */
const ORDER_MS = 180_000;
const POLL_MS = 50;
const SERVICE = "garden";
const MARKUP = "<script>window.planted=1</script><img src=planted onerror=window.planted=1>";

const scene = await json(process.stdin);
const compose = `name: ${SERVICE}
x-hedgerow:
  about: "${MARKUP}"
services:
  web:
    image: ${scene.image}
    command: [sh, -c, "echo '${MARKUP}'; exec httpd -f -p 80 -h /www"]
    ports: ["8080:80"]
    volumes: ["pages:/www"]
volumes:
  pages:
`;
const gateway = scene.boards.find((it) => it.name === scene.gateway);

/** Asks the socket of the gateway until its status is so. That is the view of `hedgerow status`. */
async function untilStatus(what, isSo) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await sleep(POLL_MS)) {
    const [answer] = await once(get({ socketPath: gateway.socket, path: "/v1/status" }), "response");
    const status = await json(answer);
    if (isSo(status)) return status;
  }
  assert.fail(`not within ${PATIENCE_MS} ms: ${what}`);
}

async function logIn(page) {
  await heading(page, "All is well").waitFor();
  assert.ok(!page.url().includes("login="), "the code is still in the address");
  const files = await page.evaluate(() =>
    ["navigation", "resource"]
      .flatMap((type) => performance.getEntriesByType(type))
      .filter((it) => !new URL(it.name).pathname.startsWith("/v1/"))
      .map((it) => it.encodedBodySize),
  );
  const bytes = files.reduce((sum, it) => sum + it);
  console.log(`the dashboard has ${files.length} files with ${bytes} bytes, compressed`);
  assert.ok(files.length > 1 && bytes > 0 && bytes <= PAGE_BYTES_MAX);
  await examine(page, "overview-empty");
}

async function secondUseFails(browser) {
  const { page, faults } = await open(browser, scene.link);
  await heading(page, "Log in to Hedgerow").waitFor();
  await page.getByRole("alert").waitFor();
  await examine(page, "login");
  // Chromium reports the refusal itself.
  assert.equal(faults.length, 1, faults.join("\n"));
  assert.match(faults[0], /status of 401 .*\/v1\/login/);
  await page.context().close();
}

async function create(page) {
  await button(page.getByRole("banner"), "Run a service").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("textbox", { name: "Compose file" }).fill(compose);
  await examine(page, "dialog-run");
  await button(dialog, "Run").click();
  await link(dialog, "Open service").or(dialog.getByRole("alert")).waitFor();
  assert.deepEqual(await dialog.getByRole("alert").allTextContents(), []);
  await examine(page, "dialog-run-done");
  await link(dialog, "Open service").click();
  await row(page, "Containers", "web").getByText("running").waitFor();
  await untilStatus("the service is protected", (it) => it.workloads[0]?.ready);
}

async function textStaysText(page) {
  await page.getByRole("main").getByText(MARKUP).waitFor();
  await link(page, "Logs of web").click();
  await page.getByRole("log", { name: "Log lines" }).getByText(MARKUP).waitFor();
}

async function phoneBeginsWithServices(page) {
  await page.setViewportSize(PHONE);
  await page.getByRole("region", { name: "Protection and load" }).waitFor();
  await page.evaluate(() => scrollTo(0, 0));
  const { y, height } = await row(page, "Services", SERVICE).boundingBox();
  console.log(`on a phone, the first service begins ${Math.round(y)} px down`);
  assert.ok(y + height <= PHONE.height, "the service is not on the first screen");
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "the page is too wide");
  await page.setViewportSize(DESK);
}

/** Deploys a version that ends at once. It has the same image, so it gets no trial. */
async function undoFailedUpdate(page) {
  const dialog = page.getByRole("dialog");
  await goToRow(page, "Services", SERVICE);
  await button(page, "Edit").click();
  await dialog.getByRole("textbox", { name: "Compose file" }).fill(compose.replace("exec httpd", "exit 3; httpd"));
  await button(dialog, "Run").click();
  await link(dialog, "Open service").or(dialog.getByRole("alert")).waitFor({ timeout: ORDER_MS });
  await button(dialog, "Close").click();

  await button(page, "Undo the update").waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /rollback/);
  await examine(page, "service-failed-update");
  await go(page, "Overview");
  await examine(page, "overview-failed-update");
  await phoneBeginsWithServices(page);

  await button(page, "Undo the update").click();
  await dialog.getByRole("heading", { name: `Roll ${SERVICE} back to revision 1?` }).waitFor();
  await examine(page, "dialog-failed-update");
  await button(dialog, "Roll back").click();
  await dialog.waitFor({ state: "detached", timeout: ORDER_MS });
  await untilStatus("the old version runs", ({ workloads: [it] }) => it.state === "running" && !it.failing);
  await button(page, "Undo the update").waitFor({ state: "detached" });
}

/** Returns the new board. It is not the gateway, since its death is next. */
async function move(page) {
  const { workloads } = await untilStatus("the service is protected", (it) => it.workloads[0].ready);
  const target = scene.boards.find((it) => it !== gateway && it.name !== workloads[0].active);
  await goToRow(page, "Services", SERVICE);
  await button(page, "Move").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("combobox", { name: "To board" }).selectOption({ label: target.name });
  await button(dialog, "Move").click();
  await dialog.waitFor({ state: "detached" });
  await untilStatus("it has moved", ({ workloads: [it] }) => it.active === target.name && it.ready);
  await runsOn(page, target.name).waitFor();
  return target;
}

const runsOn = (page, board) => link(row(page, "Instances", SERVICE).locator('[data-title="Runs on"]'), board);

async function kill(page, { name, pid }) {
  await go(page, "Overview");
  const state = (text) => row(page, "Boards", name).getByText(text, { exact: true });
  await state("up").waitFor();
  process.kill(pid, "SIGKILL");
  const isDown = (status) => status.nodes.find((it) => it.name === name).state === "down";
  // Playwright's own waiting looks only every 500 ms.
  const shown = async () => {
    for (const end = Date.now() + PATIENCE_MS; !(await state("down").isVisible()); await sleep(POLL_MS)) {
      assert.ok(Date.now() < end, `the page does not show that ${name} is down`);
    }
  };
  const waits = [untilStatus("the board is down", isDown), shown()];
  const [inStatus, inPage] = await Promise.all(waits.map((it) => it.then(() => performance.now())));
  console.log(`the dashboard shows a dead board ${Math.round(inPage - inStatus)} ms after \`status\` (target: 2000)`);
  await link(page.getByRole("list", { name: "Problems and notes" }), name).waitFor();
  const isTaken = ({ workloads: [it] }) => it.active !== name && it.state === "running" && it.ready;
  const { workloads } = await untilStatus("the standby has taken over", isTaken);
  await examine(page, "overview-dead");
  await goToRow(page, "Services", SERVICE);
  await runsOn(page, workloads[0].active).waitFor();
}

/** The two boards that are left have no problem, but only one of them has a vote. */
async function twoBoardsAreNotWell(page, dead) {
  await promisify(execFile)(scene.program, ["--home", scene.home, "forget", dead.name]);
  await go(page, "Overview");
  await heading(page, "Not fully protected").waitFor();
  await page.getByRole("heading", { name: "Would not survive the next failure" }).waitFor();
  await examine(page, "overview-unprotected");
  await phoneBeginsWithServices(page);
}

async function remove(page) {
  await goToRow(page, "Services", SERVICE);
  await button(page, "Remove").click();
  await button(page.getByRole("dialog"), "Remove").click();
  await heading(page, "Services").waitFor();
  await untilStatus("the service is gone", (it) => it.workloads.length === 0);
  await link(page.getByRole("main"), SERVICE).waitFor({ state: "detached" });
  await examine(page, "services-empty");
}

const browser = await launch();
const { page, faults } = await open(browser, scene.link);
try {
  await logIn(page);
  await secondUseFails(browser);
  await create(page);
  await textStaysText(page);
  const names = { board: gateway.name, service: SERVICE };
  for (const views of [meshViews, furtherViews]) await views(page, names, (view) => examine(page, view));
  await undoFailedUpdate(page);
  const active = await move(page);
  await kill(page, active);
  await twoBoardsAreNotWell(page, active);
  await remove(page);
} catch (error) {
  console.error(`the page at ${page.url()}:\n${await page.locator("body").ariaSnapshot()}`);
  throw error;
} finally {
  for (const fault of [...faults, ...found]) console.error(fault);
  await browser.close();
}
assert.equal(faults.length + found.length, 0, "the page has the faults above");
