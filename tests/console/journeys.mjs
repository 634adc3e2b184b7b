// Uses the console in Chromium as an operator would, against a shop with planted trouble. `cargo xtask test` runs it,
// and `cargo xtask console --journeys` runs it alone.
//
// OUTRIGGER_BIN is the binary and CHROMIUM the browser. With SCREENSHOTS, a picture of each screen is written to that folder.
// The page's files come from the tree, with the headers of the binary, so a change of the page needs no new binary.
import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { ACCOUNT, MARKUP, openShop, plantTrouble, until } from "./shop.mjs";
import { workflowJourneys } from "./workflows.mjs";

const CRATE = `${import.meta.dirname}/../../crates/blocks/console`;
const require = createRequire(`${CRATE}/web/`);
const { OUTRIGGER_BIN, CHROMIUM, SCREENSHOTS, PATH } = process.env;
const executablePath = CHROMIUM ?? PATH.split(":").map((folder) => `${folder}/chromium`).find(existsSync);
const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"];
const browser = await require("playwright-core").chromium.launch({ executablePath, args });
const shop = await openShop(OUTRIGGER_BIN);
const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
const complaints = [];
/** The browser logs each refused request. These patterns match the refusals that a journey has provoked. */
const tolerated = [];
let origin;

const see = (text) => page.locator("main").getByText(text).first().waitFor();
const follow = (name) => page.locator("main").getByRole("link", { name }).first().click();
const open = (screen) => page.getByRole("navigation").getByRole("link", { name: screen }).click();

/** Presses a button, fills in its dialog, and confirms. */
async function act(name, outcome, fill) {
  await page.locator("main").getByRole("button", { name, exact: true }).first().click();
  await fill?.(page.getByRole("dialog"));
  await page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
  // The outcome of the previous action may have the same words.
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await page.getByRole("status").getByText(outcome).waitFor();
}

/** Checks what holds for every screen: no markup of users, no sideways scrolling, and no serious finding of axe-core. */
async function inspect(name) {
  await page.getByText("Loading…").first().waitFor({ state: "detached" });
  if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}.png`, fullPage: true });
  assert.equal(await page.locator("img[src=x]").count(), 0);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is too wide`);
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(require("axe-core").source);
  const { violations } = await page.evaluate(() => axe.run({ preload: false, resultTypes: ["violations"] }));
  const serious = violations.filter((it) => ["serious", "critical"].includes(it.impact));
  complaints.push(...serious.map((it) => `${name}: ${it.id}: ${it.nodes[0].html} ${it.nodes[0].failureSummary}`));
}

const journeys = {
  async "a wrong token is refused, and a link signs in"() {
    const link = (await shop.command("console", "--print")).match(/http\S+#token=\S+/)[0];
    origin = new URL(link).origin;
    await page.goto(`${origin}/#token=wrong`);
    await see("Not signed in");
    await inspect("sign-in");
    await page.goto(link);
    await see("Apps");
    assert.ok(!page.url().includes("token"));
  },
  async "a burning SLO leads to the failing call in two clicks"() {
    await see(/SLO.*checkout|checkout.*SLO/);
    await inspect("overview");
    await follow(/checkout/);
    await see("Burn rate, 1h");
    await inspect("slo");
    await follow("Open trace");
    await see(/orders calls payments POST \/charge: .*503/);
    await inspect("trace");
  },
  async "the map leads to the slow service"() {
    await open("Map");
    await page.getByRole("link", { name: /^orders calls payments/ }).locator("rect").click();
    await see("503 Service Unavailable");
    await page.locator("canvas").first().waitFor();
    await page.evaluate(() => scrollTo(0, 0));
    if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/readme.png`, fullPage: true, clip: { x: 0, y: 0, width: 1280, height: 900 } });
    await page.getByRole("link", { name: /^orders calls stock/ }).locator("rect").click();
    await see("POST /reserve");
    await inspect("map");
    await follow("Event flow");
    await see("order.placed in pubsub/placed");
    await inspect("flow");
  },
  async "an endpoint is an outside service, and no app"() {
    await shop.post("v1.0/invoke/carrier/method/parcels", "{}");
    await open("Overview");
    await see("Outside services");
    assert.equal(await page.getByRole("link", { name: "carrier", exact: true }).count(), 0);
    await follow(/^orders calls carrier/);
    await page.locator(".node:not(.app)", { hasText: "carrier" }).getByText("outside service").waitFor();
  },
  async "a dead letter is edited without rounding its numbers, and the others are redriven and discarded"() {
    await open("Overview");
    await follow(/dead letter/);
    await page.locator("details a").first().click();
    await see(MARKUP);
    await inspect("dead-letters");
    await act("Edit and redrive", "Redrove 1 of 1", async (dialog) => {
      const payload = dialog.getByRole("textbox");
      await payload.fill((await payload.inputValue()).replace('"street": ""', '"street": "Mended Lane"'));
      await inspect("dialog");
    });
    await until("the edited event", () => shop.log.includes(`shipped ${ACCOUNT} to Mended Lane`));
    await open("Events");
    await inspect("events");
    await follow(/^placed$/);
    await act("Pause", "is paused");
    await act("Discard 2", "Discarded 2 of 2");
    await see("There are none");
    await act("Resume", "is resumed");
    await Promise.all([shop.buy(30), shop.buy(40)]);
    await act("Redrive 2", "Redrove 2 of 2");
    await act("Replay", "continues with", (dialog) => dialog.getByRole("textbox").fill("start"));
  },
  async "a workflow gets its event, fails with its cause in one sentence, and is rerun"() {
    await open("Workflows");
    await follow("refund-1");
    await see("It waits for the event approved");
    await act("Raise event", "approved was sent");
    await see(`The activity pay_back failed (3 attempts): ValueError: the bank refused ${MARKUP}`);
    await page.locator(".page-head").getByText("failed").waitFor();
    await see(ACCOUNT);
    await inspect("workflow");
    await act("Rerun from here", "has started");
    await open("Workflows");
    await inspect("workflows");
    await follow("Running");
    await page.getByRole("link", { name: "refund-1" }).waitFor({ state: "detached" });
    await follow("refund-2");
    await act("Suspend", "is suspended");
    await act("Resume", "is resumed");
    // Only durable functions can be cancelled.
    assert.equal(await page.getByRole("button", { name: "Cancel workflow" }).count(), 0);
    await act("Terminate", "is terminated");
    await see("It was stopped");
  },
  async "a history of 20,000 events draws only the rows in view"() {
    const events = Array.from({ length: 20_000 }, (_, at) => (
      { at: new Date(at * 10).toISOString(), event: at % 2 ? "activity done" : "activity wanted", number: at >> 1, name: `step-${at >> 1}` }
    ));
    await page.route(/\/history$/, (route) => route.fulfill({ json: { events } }));
    await page.reload();
    await see("Timeline of 20,000 events");
    await page.locator(".steps").evaluate((steps) => steps.scrollTo(0, steps.scrollHeight));
    await see("step-9999");
    assert.ok((await page.locator(".step").count()) < 100);
    await page.unroute(/\/history$/);
  },
  async "a rollout shows on the first page, and is rolled back there"() {
    await shop.command("rollout", "start", "stock", MARKUP, "10%:manual");
    await open("Overview");
    await see(`a ready instance of ${MARKUP}`);
    await inspect("rollout");
    await act("Roll back", "is rolled back");
    await see("an operator aborted it");
    await shop.command("rollout", "forget", "stock");
  },
  async "a map of 120 apps becomes a table, and can be narrowed to the neighbours of one"() {
    const figures = { total: 100, failed: 1, degraded: 0, retries: 0, rate: 2, p50Ms: 3, p99Ms: 20 };
    const name = (number) => (number ? `app-${number}` : MARKUP);
    const call = (from, to) => ({ app: name(from), kind: "call", target: name(to), operation: "", figures, lastFailure: null });
    const edges = Array.from({ length: 120 }, (_, number) => call(number >> 2, number));
    const apps = edges.map((it) => ({ app: it.target, figures, rates: [1, 3, 2] }));
    await page.route(/\/edges\?/, (route) => route.fulfill({ json: { isRecording: true, edges, apps } }));
    await open("Map");
    await see("too much to draw");
    await page.getByLabel("Neighbours of").selectOption(MARKUP);
    await page.locator(".node").first().waitFor();
    await inspect("neighbours");
    await open("Overview");
    await page.getByLabel("Name of an app").fill("APP-11");
    await see("11 of 125");
    await page.unroute(/\/edges\?/);
  },
  async "an answer that cannot be renewed is marked as old"() {
    await open("Overview");
    await see("the SLO checkout");
    await page.route(/\/problems$/, (route) => route.fulfill({ status: 404, json: { message: "It is gone." } }));
    await see("It is gone. This is the last answer.");
    await page.unroute(/\/problems$/);
  },
  async "a flag, a value and a breaker are changed, and the audit trail says so"() {
    await open("Data");
    await act("Switch on", "express is on");
    assert.match(await shop.command("flag", "get", "express"), /default"?: "?on/);
    await act("Switch off", "express is off");
    assert.ok((await shop.command("flag", "get", "express")).includes(ACCOUNT));
    await follow("limit");
    await act("Roll back", "again");
    await inspect("data");
    await page.goto(`${origin}/#/app?app=orders&target=payments`);
    await act("Open", "set to open");
    await see("forced open");
    await inspect("app");
    await act("Automatic", "set to auto");
    await open("System");
    await see("SetPolicy");
    await see("On disk");
    await inspect("system");
  },
  async "each runtime is shown with its version, and an older one as an unfinished upgrade"() {
    const { version } = JSON.parse(await shop.command("version", "--json"));
    await open("System");
    await page.getByRole("row", { name: new RegExp(`^${version} .*storefront`) }).waitFor();
    assert.equal(await page.getByText("is unfinished").count(), 0);
    const old = { process: "old", pid: 7, apps: [MARKUP], address: "10.0.0.2:4000", version: "0.4 or earlier", upgradeTo: version };
    await page.route(/\/store$/, (route) => route.fulfill({ json: { diskBytes: 1, freeBytes: 1, nodes: [], runtimes: [old] } }));
    await see(`The upgrade to ${version} is unfinished`);
    await page.getByRole("row", { name: /^0\.4 or earlier Restart it with .* 10\.0\.0\.2/ }).waitFor();
    await inspect("upgrade");
    await page.unroute(/\/store$/);
  },
  async "state is listed and queried, and a stream is read"() {
    await open("Data");
    await follow("list the keys");
    await see("Next page");
    await page.getByLabel("Query, as JSON").fill(`{"filter": {"EQ": {"account": ${ACCOUNT}, "a": 1}}}`);
    await page.keyboard.press("Enter");
    await see("join several with AND");
    // The browser logs that refusal.
    await until("its log", () => complaints.at(-1)?.includes("status of 400") && complaints.pop());
    await page.getByLabel("Query, as JSON").fill(`{"filter": {"AND": [{"EQ": {"note": "${MARKUP}"}}, {"EQ": {"order": null}}]}, "sort": [{"key": "account"}]}`);
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "a/b c" }).waitFor();
    await inspect("query");
    await open("Streams");
    await inspect("streams");
    await follow("a/7");
    await page.locator("code").getByText(ACCOUNT).waitFor();
    await inspect("stream");
  },
  async "an actor is found, with its state and its reminder"() {
    await open("Actors");
    await inspect("actors");
    await follow("Cart");
    await see("1 active");
    await inspect("actor type");
    await follow("ada 7");
    await page.locator("code").getByText(ACCOUNT).waitFor();
    await see("pay");
    await inspect("actor");
  },
  async "the shares of shards and the peers of a site are shown"() {
    await open("Data");
    await page.getByLabel("As seen by the app").selectOption("shipping");
    await page.getByRole("row", { name: /embedded:b ready 75/ }).waitFor();
    await see("This site has no peers.");
    await inspect("shards");
    await open("Overview");
  },
  async "state is read and a lock is released with the keyboard alone"() {
    const tabTo = async (target) => {
      await target.waitFor();
      for (let presses = 0; !(await target.evaluate((it) => it === document.activeElement)); presses++) {
        assert.ok(presses < 100, `Tab does not reach ${target}`);
        await page.keyboard.press("Tab");
      }
    };
    const press = async (target) => {
      await tabTo(target);
      await page.keyboard.press("Enter");
    };
    await press(page.getByRole("navigation").getByRole("link", { name: "Data" }));
    await tabTo(page.getByLabel("Key", { exact: true }));
    await page.keyboard.type("a/b c\n");
    await page.locator("pre").getByText(ACCOUNT).waitFor();
    await press(page.getByRole("link", { name: "indexers" }));
    await see("Group indexers");
    await see(`${MARKUP} (exclusive)`);
    await inspect("locks");
    await press(page.getByRole("button", { name: "Release" }));
    await press(page.getByRole("dialog").getByRole("button", { name: "Release" }));
    await see("This app holds no lock");
  },
  ...workflowJourneys({ page, shop, see, follow, open, act, inspect, tolerated }),
  async "the screens fit a phone, in the dark"() {
    await page.setViewportSize({ width: 390, height: 800 });
    await page.getByRole("button", { name: "Theme" }).press("Enter");
    for (const screen of ["Overview", "Map", "Traces", "SLOs"]) {
      await open(screen);
      await inspect(`phone-${screen.toLowerCase()}`);
    }
    await page.goto(`${origin}/#/workflows?app=billing&error=KeyError`);
    await see("KeyError in mail");
    await inspect("phone-workflows");
  },
  async "lesser roles get no actions, and the least no payloads"() {
    for (const role of ["read", "metrics"]) {
      const token = (await shop.command("console", "token", role, "--role", role)).match(/[\w-]{30,}/)[0];
      await page.goto(`${origin}/#token=${token}`);
      await page.getByText(`${role} · ${role}`).waitFor({ state: "attached" });
      await page.goto(`${origin}/#/topic?app=shipping&pubsub=pubsub&topic=placed`);
      await see("Retrying");
      assert.equal(await page.getByRole("button", { name: /Pause|Redrive/ }).count(), 0);
    }
    await page.goto(`${origin}/#/workflows`);
    await see("needs the role read");
  },
};

page.setDefaultTimeout(45_000);
page.on("pageerror", (error) => complaints.push(String(error)));
page.on("console", (it) => it.type() === "error" && !/status of 40[14]/.test(it.text()) && complaints.push(`${it.text()} ${it.location().url}`));
page.on("request", (it) => it.url().startsWith(origin) || complaints.push(`a foreign request: ${it.url()}`));
await page.route(({ pathname }) => !pathname.startsWith("/api/"), async (route) => {
  const name = new URL(route.request().url()).pathname.slice(1) || "index.html";
  const { "content-length": _, ...headers } = (await route.fetch()).headers();
  await route.fulfill({ headers, body: readFileSync(`${CRATE}/assets/${name}`) });
});
try {
  await plantTrouble(shop);
  for (const [name, journey] of Object.entries(journeys)) {
    await journey();
    console.log(`    ok: ${name}`);
  }
  assert.deepEqual(complaints.filter((it) => !tolerated.some((pattern) => pattern.test(it))), []);
} catch (error) {
  console.error(shop.log.slice(-1_500), complaints, await page.locator("body").innerText());
  throw error;
} finally {
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await browser.close();
  await shop.close();
}
