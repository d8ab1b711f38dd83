// Daily work on a real Caddy whose Caddyfile is mounted with `:ro`. `tests/system/dashboard.rs` starts the boards, and
// describes them on standard input.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { get } from "node:http";
import { join } from "node:path";
import { json, text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { PHONE, examine, found, launch, open } from "./browser.mjs";
import { button, go, goToRow, link, row } from "./views.mjs";

/** An order may wait for a trial or for a crash loop. */
const ORDER_MS = 180_000;
const POLL_MS = 200;
const SERVICE = "site";
const MARKUP = "<img src=planted onerror=window.planted=1>";
const SCRIPT = `<script>window.planted=1</script>${MARKUP}\r\nsecond line\r\n`;
const NAME = `${MARKUP} #1?%.html`;

const scene = await json(process.stdin);
const caddyfile = (word) => `{\n\tadmin off\n}\n:80 {\n\trespond "${word} {$BUILD}"\n}\n`;
const compose = `name: ${SERVICE}
services:
  caddy:
    image: ${scene.image}
    command: [/caddy, run, --config, /etc/caddy/Caddyfile]
    labels: { traefik.http.routers.site.rule: "Host(\`site.home.test\`)" }
    ports: ["70:70/udp", "25:25", "8080:80", "80:81"]
    volumes:
      - ./Caddyfile:/etc/caddy/Caddyfile:ro
      - ./pages:/srv
      - /usr/bin/caddy:/caddy:ro
      - /usr/lib:/usr/lib:ro
      - /lib:/lib:ro
      - \${LOADER}:\${LOADER}:ro
`;

const shell = async (script, ...words) => {
  const env = { ...process.env, HEDGEROW_HOME: scene.home, PROGRAM: scene.program };
  return (await promisify(execFile)("sh", ["-ec", script, "sh", ...words], { cwd: scene.folder, env })).stdout;
};

/** Moves the tag to a new image. */
const push = (build) =>
  shell(
    `umoci config --image image/image:new --config.env BUILD=$1
     skopeo copy -q --dest-tls-verify=false oci:image/image:new docker://$2`,
    build,
    scene.image,
  );

async function prepare() {
  mkdirSync(join(scene.folder, "site/pages"), { recursive: true });
  const files = {
    "compose.yaml": compose,
    Caddyfile: caddyfile("hello"),
    [`pages/${NAME}`]: SCRIPT,
    "pages/note": "first",
  };
  for (const [name, content] of Object.entries(files)) writeFileSync(join(scene.folder, "site", name), content);
  await push("one");
  await shell(
    `export LOADER=$(ls -d /lib64 || echo /sbin)
     "$PROGRAM" run site $(printf ' --local %s' /usr/bin/caddy /usr/lib /lib $LOADER)
     echo 'open sesame' > passphrase
     "$PROGRAM" backup "$PWD/usb" --schedule '0 3 29 2 *' --board "$1" --passphrase-file passphrase`,
    scene.gateway,
  );
}

async function untilServed(address, wanted) {
  const ask = () =>
    new Promise((done) =>
      get(address, { agent: false, timeout: 5000 }, (it) => done(text(it).catch(String)))
        .on("error", done)
        .on("timeout", done),
    );
  let answer;
  for (const end = Date.now() + ORDER_MS; (answer = await ask()) !== wanted; await sleep(POLL_MS)) {
    assert.ok(Date.now() < end, `${address} answers ${answer}, and not ${wanted}`);
  }
}

async function goToFolder(page, volume) {
  await go(page, "Volumes", "Service");
  await link(page.getByRole("navigation", { name: "Folder" }), "All volumes").click();
  await page.getByRole("rowheader").getByRole("link", { name: volume }).click();
}

/** Submits the editor, and waits for the end of the order. Returns its result. */
async function save(dialog, label = "Save") {
  const submitted = dialog.page().waitForResponse(/files\/write$/);
  await button(dialog, label).click();
  await submitted;
  await dialog.locator(".result").waitFor({ timeout: ORDER_MS });
  return dialog.locator(".result").textContent();
}

/** Submits a question, and waits until its order has succeeded. */
async function agree(page, label) {
  const dialog = page.getByRole("dialog");
  await button(dialog, label).click();
  await page.locator("body:not(:has(dialog)), dialog [role=alert]").waitFor({ timeout: ORDER_MS });
  assert.deepEqual(await dialog.getByRole("alert").allTextContents(), []);
}

/** Returns the address of the application. */
async function links(page) {
  await go(page, "Services");
  await link(page, `Open ${SERVICE}`).and(page.locator('[href="http://site.home.test/"]')).waitFor();
  await goToRow(page, "Services", SERVICE);
  const address = await link(page, "Open :8080").getAttribute("href");
  await untilServed(address, "hello one");
  await page.getByRole("link", { name: /^Open :(25|70)$/ }).waitFor({ state: "detached" });
  return address;
}

async function editCaddyfile(page, address) {
  const dialog = page.getByRole("dialog");
  const content = dialog.getByRole("textbox", { name: "Content" });
  const edit = async (typed) => {
    await button(page, "Edit Caddyfile").click();
    await content.fill(typed);
    assert.match(await save(dialog), /Caddyfile is saved/);
  };
  await goToFolder(page, /caddyfile/i);
  await edit(caddyfile("edited"));
  await untilServed(address, "edited one");
  await examine(page, "dialog-edit-file");
  await content.fill("typed later");
  await dialog.locator(".result").waitFor({ state: "detached" });
  await button(dialog, "Discard").click();

  await edit(":80 {\n\tno-such-directive\n}\n");
  await dialog.getByText(`${SERVICE} does not run`).waitFor();
  await dialog.getByText(`But ${SERVICE} fails to start.`).waitFor();
  await examine(page, "dialog-edit-file-crash");
  await button(dialog, "Close").click();
  await edit(caddyfile("repaired"));
  await untilServed(address, "repaired one");
  await button(dialog, "Close").click();
}

async function textStaysText(page) {
  const dialog = page.getByRole("dialog");
  const content = dialog.getByRole("textbox", { name: "Content" });
  await goToFolder(page, /pages/);
  await row(page, "Files", NAME).waitFor();
  await examine(page, "volumes");
  await button(page, `Edit ${NAME}`).click();
  assert.equal(await content.inputValue(), SCRIPT.replaceAll("\r", ""));
  await content.fill(`${await content.inputValue()}third line\n`);
  await dialog.getByRole("checkbox").uncheck();
  assert.equal(await save(dialog), `pages/${NAME} is saved.`);
  await examine(page, "dialog-edit-markup");
  await button(dialog, "Close").click();
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, `Download ${NAME}`).click()]);
  assert.equal(readFileSync(await download.path(), "utf8"), `${SCRIPT}third line\r\n`);
}

const note = () => shell(`"$PROGRAM" cp ${SERVICE}:/srv/note - | tar -xO`);

async function newerVersionStays(page) {
  const dialog = page.getByRole("dialog");
  await button(page, "Edit note").click();
  await dialog.getByRole("textbox", { name: "Content" }).fill("mine");
  await dialog.getByRole("checkbox").uncheck();
  await shell(`printf %s "$1" > note; "$PROGRAM" cp note ${SERVICE}:/srv/`, MARKUP);
  assert.match(await save(dialog), /nothing was written/);
  await dialog.getByRole("group", { name: "The file as it is now" }).getByText(MARKUP).waitFor();
  assert.equal(await note(), MARKUP);
  await examine(page, "dialog-edit-conflict");
  assert.match(await save(dialog, "Overwrite"), /is saved/);
  assert.equal(await note(), "mine");
  await button(dialog, "Close").click();
}

async function updateAndUndo(page, address) {
  await go(page, "Summary", "Service");
  await page.getByText("Images checked").waitFor();
  assert.equal(await page.getByText("newer image", { exact: true }).count(), 0);
  await push("two");
  await button(page, "Check now").click();
  await row(page, "Containers", "caddy").getByText("newer image").waitFor();
  await examine(page, "service-newer");
  await go(page, "Services");
  await row(page, "Services", SERVICE).getByText("newer image").waitFor();
  await examine(page, "services-newer");
  await goToRow(page, "Services", SERVICE);
  await button(page, "Update").click();
  await agree(page, "Update");
  await untilServed(address, "repaired two");
  await button(page, "Update").waitFor({ state: "detached" });
  await button(page, "Undo").click();
  await examine(page, "dialog-undo");
  await agree(page, "Undo");
  await untilServed(address, "repaired one");
  await button(page, "Update").waitFor();
}

async function restore(page, address) {
  const backups = page.getByRole("table", { name: "Backups" });
  await go(page, "Backups", "Service");
  await backups.waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /epoch|snapshot \d/i);
  await examine(page, "backups");
  await link(backups, "Files").click();
  await page
    .getByRole("rowheader")
    .getByRole("link", { name: /caddyfile/i })
    .click();
  await button(page, "Restore Caddyfile").waitFor();
  await examine(page, "backup-files");
  await button(page, "Restore Caddyfile").click();
  await agree(page, "Restore");
  await untilServed(address, "hello one");
  assert.equal(await note(), "mine");

  await go(page, "Backups", "Service");
  await backups.getByRole("button", { name: /^Restore all/ }).click();
  await agree(page, "Restore");
  assert.equal(await note(), "first");
}

async function deletedPhoto(page) {
  const inside = (script) => shell(`"$PROGRAM" exec ${SERVICE} -- sh -c "$1"`, script);
  await go(page, "Backups", "Service");
  const timeline = page.getByRole("region", { name: "Timeline" });
  await timeline.waitFor();
  await inside("echo sunset > /srv/photo.jpg");
  await sleep(2000);
  const before = await page.evaluate(() => new Date().toLocaleString("sv").replace(" ", "T").replace(/:00$/, ""));
  await sleep(1000);
  await inside("busybox rm /srv/photo.jpg");

  await timeline.getByLabel("Date and time").fill(before);
  await examine(page, "timeline");
  await link(timeline, "Browse this moment").click();
  await page.getByRole("rowheader").getByRole("link", { name: /pages/ }).click();
  await button(page, "Restore photo.jpg").click();
  await agree(page, "Restore");
  assert.equal(await inside("busybox cat /srv/photo.jpg"), "sunset\n");
}

async function largeFolder(page) {
  await shell(
    `"$PROGRAM" exec ${SERVICE} -- sh -c 'busybox mkdir /srv/many; cd /srv/many; touch $(busybox seq 10000 15009)'`,
  );
  await goToFolder(page, /pages/);
  const answer = page.waitForResponse((it) => it.ok() && it.request().postData()?.includes("pages/many"));
  await page.evaluate(() => (location.hash += "%2Fmany"));
  const listed = new Set((await (await answer).json()).entries.map((it) => it.name));
  const name = Array.from({ length: 5010 }, (_, at) => String(10_000 + at)).find((it) => !listed.has(it));
  await page.getByRole("searchbox").fill(name);
  await page.getByText("No listed file matches").waitFor();
  await examine(page, "volumes-large");
  await button(page, "Search all entries").click();
  await row(page, "Files", name).waitFor();
}

async function cardsAndPhone(page) {
  await page.setViewportSize(PHONE);
  await goToFolder(page, /pages/);
  await row(page, "Files", NAME).waitFor();
  assert.ok(
    await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
    "the page is wider than a phone",
  );
  await go(page, "Boards");
  for (const { name } of scene.boards) await row(page, "Boards", name).getByText("healthy").waitFor();
  await examine(page, "boards-cards");
}

await prepare();
const browser = await launch();
const { page, faults } = await open(browser, scene.link);
try {
  const address = await links(page);
  await editCaddyfile(page, address);
  await textStaysText(page);
  await newerVersionStays(page);
  await updateAndUndo(page, address);
  await restore(page, address);
  await deletedPhoto(page);
  await largeFolder(page);
  await cardsAndPhone(page);
} catch (error) {
  console.error(`the page at ${page.url()}:\n${await page.locator("body").ariaSnapshot()}`);
  throw error;
} finally {
  for (const fault of [...faults, ...found]) console.error(fault);
  await browser.close();
}
// The page asks again for a listing that has failed during a restart.
const unexpected = faults.filter((it) => !/status of 40[49] .*\/files\/list/.test(it));
assert.equal(unexpected.length + found.length, 0, "the page has the faults above");
