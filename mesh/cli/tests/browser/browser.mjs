// Headless Chromium, and what must hold for every page in it.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";

import { tool } from "./tools.mjs";

/** More time than any step needs on a busy machine. */
export const PATIENCE_MS = 60_000;
export const DESK = { width: 1360, height: 900 };
export const PHONE = { width: 390, height: 844 };

/** Without these, Chromium asks the servers of its maker. */
const QUIET = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"];

export function launch() {
  const programs = process.env.PATH.split(delimiter).map((folder) => join(folder, "chromium"));
  const options = { executablePath: programs.find(existsSync), args: ["--disable-gpu", "--no-first-run", ...QUIET] };
  return tool("playwright-core").chromium.launch(options);
}

/** Opens a link with an empty profile. `faults` collects errors in the console, and requests to other hosts. */
export async function open(browser, link) {
  // axe would measure colours in the middle of a transition.
  const context = await browser.newContext({ viewport: DESK, reducedMotion: "reduce", locale: "en-GB" });
  context.setDefaultTimeout(PATIENCE_MS);
  const [page, faults] = [await context.newPage(), []];
  page.on("pageerror", (error) => faults.push(`exception: ${error.stack}`));
  page.on("console", (it) => it.type() === "error" && faults.push(`console: ${it.text()} (${it.location().url})`));
  context.on("request", (it) => {
    if (new URL(it.url()).origin !== new URL(link).origin) faults.push(`request to another host: ${it.url()}`);
  });
  await page.goto(link);
  return { page, faults };
}

/** Waits until the page has drawn its state, and nothing in it is loading. */
export async function settled(page) {
  await page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));
  await page.locator('[aria-busy="true"]').first().waitFor({ state: "detached" });
}

/** The serious and critical faults that axe finds in the page as it is. */
export async function barriers(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(tool("axe-core").source);
  const found = await page.evaluate(async () => (await window.axe.run({ resultTypes: ["violations"] })).violations);
  const serious = found.filter((it) => ["serious", "critical"].includes(it.impact));
  return serious.flatMap(({ id, nodes }) => nodes.slice(0, 3).map((it) => `${id}: ${it.target}: ${it.failureSummary}`));
}

/** Saves the page as it is, in both themes and on a phone. */
export async function photograph(page, folder, name) {
  const looks = { phone: ["light", PHONE], dark: ["dark", DESK], light: ["light", DESK] };
  for (const [look, [colorScheme, size]] of Object.entries(looks)) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    await settled(page);
    const fullPage = (await page.getByRole("dialog").count()) === 0;
    // To hide the caret, Playwright would add a style, which the policy of the page refuses.
    await page.screenshot({ path: join(folder, `${name}-${look}.png`), fullPage, caret: "initial" });
  }
}

/** What axe has found, by view. */
export const found = [];

/** Checks a view in both themes. With HEDGEROW_SCREENSHOTS=FOLDER, it also saves the view. */
export async function examine(page, view) {
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    await page.locator(`html[data-theme=${colorScheme}]`).waitFor();
    await settled(page);
    found.push(...(await barriers(page)).map((it) => `${view}, ${colorScheme}: ${it}`));
  }
  const planted = await page.evaluate(() => window.planted ?? document.querySelector("body script, [onerror]")?.tagName);
  assert.equal(planted, undefined, `${view}: text has become markup`);
  if (process.env.HEDGEROW_SCREENSHOTS) await photograph(page, process.env.HEDGEROW_SCREENSHOTS, view);
}
