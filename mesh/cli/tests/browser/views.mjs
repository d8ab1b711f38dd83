// The ways to every view of the dashboard, as a user clicks them. A new view belongs here.

import { settled } from "./browser.mjs";

export const button = (within, name) => within.getByRole("button", { name, exact: true });
export const link = (within, name) => within.getByRole("link", { name, exact: true });
export const heading = (page, name) => page.getByRole("heading", { name, level: 1, exact: true });
export const row = (page, table, name) =>
  page
    .getByRole("table", { name: table, exact: true })
    .getByRole("row")
    .filter({ has: page.getByRole("rowheader", { name }) });

/** Follows a link of the navigation with this name. */
export async function go(page, name, navigation = "Main") {
  const target = link(page.getByRole("navigation", { name: navigation }), name);
  await target.click();
  await target.and(page.locator("[aria-current]")).waitFor();
}

/** Opens a service or a board from its table. */
export async function goToRow(page, table, name) {
  await go(page, table);
  await link(page.getByRole("rowheader"), name).click();
  await heading(page, name).waitFor();
}

/** Calls `look` with the name of each view of the mesh, while the page shows it. */
export async function meshViews(page, { board, service }, look) {
  for (const name of ["Overview", "Services", "Boards", "Rollouts", "Events"]) {
    await go(page, name);
    await settled(page);
    await look(name.toLowerCase());
  }
  for (const [table, name, view] of [
    ["Boards", board, "board"],
    ["Services", service, "service"],
  ]) {
    await goToRow(page, table, name);
    await settled(page);
    await look(view);
  }
}

/** The same for the tabs of a service, and for the dialogs. */
export async function furtherViews(page, { board, service }, look) {
  const dialog = async (name) => {
    await button(page, name).click();
    await page.getByRole("dialog").waitFor();
    await settled(page);
    await look(`dialog-${name.toLowerCase().replaceAll(" ", "-")}`);
    await page.keyboard.press("Escape");
    await page.getByRole("dialog").waitFor({ state: "detached" });
  };
  await goToRow(page, "Services", service);
  for (const name of ["Logs", "Volumes", "File", "History", "Backups"]) {
    await go(page, name, "Service");
    await settled(page);
    await look(`service-${name.toLowerCase()}`);
  }
  for (const name of ["Move", "Scale", "Edit", "Remove"]) await dialog(name);
  await go(page, "Boards");
  for (const name of ["Add a board", "Rebalance"]) await dialog(name);
  await goToRow(page, "Boards", board);
  await dialog("Drain");
}
