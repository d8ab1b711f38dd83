// The view of a federation. `tests/system/federation.rs` starts the clusters, and gives the link on standard input.
// With HEDGEROW_SCREENSHOTS=FOLDER, it also saves the view.

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";

import { barriers, launch, open, photograph, settled } from "./browser.mjs";
import { go, row } from "./views.mjs";

const browser = await launch();
try {
  const { page, faults } = await open(browser, await text(process.stdin));
  await go(page, "Clusters");
  await row(page, "Clusters", "barn").getByText("halted", { exact: true }).waitFor();
  await row(page, "Clusters", "shed").getByText("waits for the canary cluster barn").waitFor();
  await row(page, "Clusters", "hub").getByText("1 of 1").first().waitFor();
  await settled(page);
  assert.deepEqual([...faults, ...(await barriers(page))], []);
  if (process.env.HEDGEROW_SCREENSHOTS) await photograph(page, process.env.HEDGEROW_SCREENSHOTS, "clusters");
} finally {
  await browser.close();
}
