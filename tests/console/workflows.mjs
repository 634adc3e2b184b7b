// The journeys of an operator who finds and repairs workflows. Their app, billing, runs in another process than the console.
import assert from "node:assert/strict";
import { ACCOUNT, MARKUP, until } from "./shop.mjs";

/** Unless it is escaped, a URL takes it for two conditions. */
const CUSTOMER = `${MARKUP}&status=running`;

export function workflowJourneys({ page, shop, see, follow, open, act, inspect, tolerated }) {
  let billing;
  const main = page.locator("main");
  /** Returns when the previous screen is gone, since the next one may have the same buttons. */
  const visit = (screen) => page.evaluate((hash) => new Promise((resolve) => {
    addEventListener("hashchange", () => setTimeout(resolve), { once: true });
    location.hash = hash;
  }), `#/${screen}`);
  const start = (name, id, input) => billing.post(`v1.0/workflows/dapr/${name}/start?instanceID=${id}`, input);
  const instances = (query) => billing.get(`v1.0-alpha1/workflows?${query}`).then((it) => it.workflows.map((one) => one.instanceID));
  const untilInstances = (query, ids) => until(`${ids} among ${query}`, async () => String(await instances(query)) === String(ids));
  const untilRows = (ids) => until(`the rows ${ids}`, async () => String((await main.locator("td a.strong").allInnerTexts()).sort()) === String(ids));
  const view = (name) => main.locator(".views").getByRole("link", { name }).click();

  async function search(by, text) {
    const before = page.url();
    await page.getByLabel("Search by").selectOption({ label: by });
    await page.getByLabel("Search for").fill(text);
    await page.keyboard.press("Enter");
    await page.waitForURL((url) => url.href !== before);
  }

  return {
    async "instances are found by their tags and errors, and the link holds the search"() {
      billing = await shop.openBilling();
      // It skips times until the journey about jobs.
      await billing.post("v1.0-alpha1/jobs/tick", { schedule: "@every 1s", data: {} });
      await billing.post("v1.0-alpha1/job-schedules/tick/pause");
      await start("invoice", "i1", { customer: CUSTOMER, email: "a" });
      await start("invoice", "i2", { customer: "bob", email: "b" });
      await start("invoice", "i3", { customer: "bob", email: "b" });
      await start("invoice", "i4", { customer: "bob" });
      await start("invoice", "i5", { customer: "eve" });
      await untilInstances("status=failed", ["i1", "i2", "i3", "i4", "i5"]);
      await open("Workflows");
      await page.getByLabel("App", { exact: true }).selectOption("billing");
      await see(`ConnectionError in mail: the mail server says ${MARKUP}`);
      await inspect("search");
      await search("Tag", "customer=bob");
      await search("Error type", "KeyError");
      await search("Created since", "2h");
      await page.reload();
      await untilRows(["i4"]);
      await see("--tag=customer=bob --error=KeyError --since=2h");
      await follow("Error type: KeyError");
      await untilRows(["i2", "i3", "i4"]);
      await search("Tag", `customer=${CUSTOMER}`);
      await untilRows(["i1"]);
      tolerated.push(/status of 400 .*status=faild/);
      await search("State", "faild");
      await main.getByRole("alert").getByText("faild").waitFor();
      await visit("workflows?app=billing&staus=failed");
      await see('"staus", which is not a condition');
      assert.equal(await page.getByRole("button", { name: "Purge" }).count(), 0);
    },
    async "the failures of one cause are retried, without those that fail while the operator reads the question"() {
      await visit("workflows?app=billing");
      await view("Failures");
      const group = page.getByRole("row", { name: /ConnectionError/ });
      await group.getByRole("cell", { name: "3", exact: true }).waitFor();
      await inspect("failures");
      await group.getByRole("button", { name: "Retry" }).click();
      const dialog = page.getByRole("dialog");
      await dialog.getByText("Retry 3 instances of billing?").waitFor();
      await inspect("bulk-question");
      await start("invoice", "i6", { customer: "bob", email: "b" });
      await untilInstances("error=ConnectionError", ["i1", "i2", "i3", "i6"]);
      billing.mendMail();
      await dialog.getByRole("button", { name: "Retry" }).click();
      await see("Progress: 3 of 3");
      await see("user operator at app billing");
      await untilInstances("status=completed", ["i1", "i2", "i3"]);
      assert.deepEqual(await instances("status=failed"), ["i4", "i5", "i6"]);
    },
    async "one instance is retried, and another goes on from a step and then gets a result by hand"() {
      await visit("workflow?app=billing&id=i6");
      await see("customer=bob");
      await inspect("failed-instance");
      await act("Retry", "i6 goes on from step 2 (mail)");
      await see(/^It completed after [^:]*$/);
      await see("retried user operator");
      await inspect("retried-instance");
      await visit("workflow?app=billing&id=i4");
      await main.locator(".step", { hasText: "book" }).click();
      await act("Retry from here", "i4 goes on from step 1 (book)");
      await untilInstances("status=failed", ["i4", "i5"]);
      await page.reload();
      await see("activity mail failed");
      await act("Give result", "goes on with that result", (dialog) => dialog.getByRole("textbox").fill(ACCOUNT));
      await see("It completed");
      assert.equal((await billing.get("v1.0/workflows/dapr/i4")).properties["dapr.workflow.output"], ACCOUNT);
    },
    async "a paused instance shows the error of its step, which gets a result"() {
      await start("dunning", "d1", { customer: "eve" });
      await visit("workflow?app=billing&id=d1");
      await see("It cannot go on: KeyError in mail");
      await see("activity mail failed");
      await act("Give result", "goes on with that result", (dialog) => dialog.getByRole("textbox").fill("null"));
      await see("It completed");
    },
    async "a saga that waits for an operator gets a result by hand"() {
      await start("collect", "c1", { order: 5 });
      await visit("workflow?app=billing&id=c1");
      await see("It waits for an operator to retry or skip charge");
      await act("Give result", "goes on with that result", (dialog) => dialog.getByRole("textbox").fill('"paid in cash"'));
      await see("It completed");
      assert.equal((await billing.get("v1.0/workflows/dapr/c1")).properties["dapr.workflow.output"], '"paid in cash"');
    },
    async "selected rows and a whole search get an action, and a batch is cancelled"() {
      for (const id of ["a1", "a2", "a3"]) await start("audit", id, { customer: CUSTOMER });
      await untilInstances("status=running", ["a1"]);
      await visit("workflows?app=billing&view=queues");
      await page.getByRole("row", { name: `audit ${CUSTOMER} 1 2 the concurrency limit` }).waitFor();
      await inspect("queues");
      await follow("audit");
      await page.getByRole("button", { name: "Resume" }).click();
      await page.getByRole("dialog").getByText("Resume applies to no instance of this selection: name=audit").waitFor();
      await page.keyboard.press("Escape");
      await page.getByLabel("Select this page").check();
      await page.getByLabel("Select a1").uncheck();
      await page.getByLabel("Select a2").uncheck();
      await see("1 selected");
      await inspect("selection");
      await act("Terminate", "has started", (dialog) => dialog.getByText("Terminate 1 instance of billing?").waitFor());
      await see("Progress: 1 of 1");
      await visit("workflows?app=billing&name=audit");
      await act("Raise event", "has started", async (dialog) => {
        await dialog.getByLabel("Name").fill("signed");
        await dialog.getByLabel("Data").fill(ACCOUNT);
      });
      await see("Progress: 2 of 2");
      await untilInstances("name=audit&status=completed", ["a1", "a2"]);
      assert.equal((await billing.get("v1.0/workflows/dapr/a2")).properties["dapr.workflow.output"], ACCOUNT);

      await visit("workflows?app=billing&name=invoice&status=failed");
      await page.getByLabel("Select i5").check();
      await act("Retry", "has started", (dialog) => dialog.getByLabel("Go on from the step").fill("99"));
      await page.getByRole("row", { name: /^i5 .*99/ }).waitFor();

      await visit("workflows?app=billing");
      await act("Purge", "has started", async (dialog) => {
        // At this rate, it needs a quarter of an hour.
        await dialog.getByLabel("Instances per second").fill("0.01");
        assert.equal(await dialog.locator("form").evaluate((form) => form.checkValidity()), false);
        await dialog.getByLabel("Yes, all instances of billing").check();
      });
      await see(/Progress: \d of \d+/);
      await inspect("batch");
      await act("Cancel batch", "is cancelled");
      await page.locator(".page-head").getByText("cancelled").waitFor();
      await follow("Batches");
      await page.getByRole("row", { name: /^cancelled purge all/ }).waitFor();
      await inspect("batches");
    },
    async "a schedule and a job are paused, run and backfilled"() {
      await view("Schedules");
      await act("Pause", "report is paused", (dialog) => dialog.getByRole("textbox").fill(MARKUP));
      await page.getByRole("row", { name: /^paused report/ }).waitFor();
      await act("Run now", /report-\d+T\d+Z/);
      await page.getByRole("row", { name: /running report-/ }).waitFor();
      await inspect("schedules");
      await follow(/^report$/);
      await see(MARKUP);
      await act("Resume", "is resumed");
      await see("02-29 03:00:00 UTC");
      const leapDays = async (dialog) => {
        await dialog.getByLabel("From").fill("2016-01-01");
        await dialog.getByLabel("To, included").fill("2024-12-31");
      };
      await act("Backfill", "The backfill of 3 times has begun", leapDays);
      await see("Backfill: 0 of 3 times");
      await inspect("schedule");
      await act("Cancel backfill", "is cancelled");
      await see("cancelled");

      await billing.post("v1.0-alpha1/jobs/remind%20all", { schedule: "CRON_TZ=UTC 0 0 3 29 2 *", data: {} });
      await visit("app?app=billing");
      await act("Pause", "remind all is paused");
      await page.getByRole("row", { name: /^remind all .* paused/ }).waitFor();
      await inspect("jobs");
      await follow("remind all");
      await see("Next times");
      await act("Resume", "is resumed");
      await act("Backfill", "The backfill of 3 times has begun", leapDays);
      await see("Backfill: 3 of 3 times");
      await act("Run now", "is called");
      await until("four calls", () => billing.log().match(/called the job/g).length === 4);
      await visit("job?app=billing&id=tick");
      await act("Resume", "is resumed");
      await page.getByRole("cell", { name: "It was paused." }).waitFor();
    },
    async "a durable function is cancelled, and runs its compensation"() {
      await start("rental", "r1");
      await visit("workflow?app=billing&id=r1");
      await main.getByRole("button", { name: "Cancel workflow" }).waitFor();
      await main.getByRole("button", { name: "Terminate" }).click();
      await page.getByRole("dialog").getByText("Its compensations do not run").waitFor();
      await page.keyboard.press("Escape");
      await act("Cancel workflow", "r1 is being cancelled");
      await see("It was stopped");
      await until("the compensation", () => billing.log().includes("released the deposit"));
    },
    async "the audit trail has these actions, and a reader sees none and may do none"() {
      const trail = JSON.parse(await shop.command("console", "audit", "-o", "json"));
      const operations = ["RetryWorkflow", "CancelWorkflow", "StartWorkflowBatch", "CancelWorkflowBatch", "PauseSchedule", "ResumeSchedule", "RunSchedule"];
      for (const operation of [...operations, "BackfillSchedule", "CancelScheduleBackfill", "PauseJob", "ResumeJob", "RunJob", "BackfillJob"]) {
        assert.ok(trail.some((it) => it.name === "operator" && it.app === "billing" && it.operation === operation), operation);
      }
      await start("invoice", "i7", { customer: "eve" });
      const signIn = (token) => page.goto(`${new URL(page.url()).origin}/#token=${token}`);
      const own = await page.evaluate(() => localStorage.getItem("outrigger.token"));
      const token = (await shop.command("console", "token", "support", "--role", "read")).match(/[\w-]{30,}/)[0];
      await signIn(token);
      await page.getByText("support · read").waitFor();
      const screens = {
        "workflows?app=billing": "customer=eve",
        "workflows?app=billing&view=failures": "such as",
        "workflow?app=billing&id=i7": "The activity mail failed",
        "workflows?app=billing&view=schedules": "active",
        "job?app=billing&id=remind%20all": "Next times",
      };
      for (const [screen, text] of Object.entries(screens)) {
        await visit(screen);
        await see(text);
        assert.equal(await main.getByRole("button", { name: /^(Retry|Give result|Purge|Pause|Run now|Backfill)/ }).count(), 0, screen);
        assert.equal(await main.getByRole("checkbox").count(), 0, screen);
      }
      for (const path of ["workflows/dapr/i7/retry", "workflows/dapr/r1/cancel", "workflow-batches/purge/start?all=true", "schedules/report/run", "job-schedules/remind%20all/run"]) {
        const request = { method: "POST", headers: { authorization: `Bearer ${token}` } };
        const response = await fetch(`${new URL(page.url()).origin}/api/v1/apps/billing/v1.0-alpha1/${path}`, request);
        assert.equal(response.status, 403, path);
      }
      await signIn(own);
      await page.getByText("operator · write").waitFor();
    },
  };
}
