// Workflows on the official JavaScript client: each check is a line.
"use strict";

const assert = require("node:assert/strict");
const { DaprWorkflowClient, LogLevel, WorkflowRuntime, WorkflowRuntimeStatus } = require("@dapr/dapr");

async function* chain(ctx, number) {
  for (let i = 0; i < 3; i++) number = yield ctx.callActivity(add, number);
  return number;
}

async function* everything(ctx, width) {
  // From 1, since this client gives an activity nothing where it is asked to give 0.
  const sums = yield ctx.whenAll([...Array(width).keys()].map((i) => ctx.callActivity(add, i + 1)));
  yield ctx.createTimer(0.3);
  const given = yield ctx.waitForExternalEvent("go");
  ctx.setCustomStatus("nearly done");
  const child = yield ctx.callChildWorkflow(chain, sums.reduce((sum, one) => sum + one));
  return [child, given];
}

async function* count(ctx, number) {
  number = yield ctx.callActivity(add, number);
  if (number < 5) ctx.continueAsNew(number, false);
  return number;
}

async function* fails(ctx) {
  yield ctx.callActivity(refuse);
}

async function* waits(ctx) {
  yield ctx.waitForExternalEvent("never");
}

async function add(_, number) {
  return number + 1;
}

async function refuse() {
  throw new Error("refused");
}

const options = { daprHost: "127.0.0.1", daprPort: process.env.DAPR_GRPC_PORT, logger: { level: LogLevel.Error } };
const client = new DaprWorkflowClient(options);

async function check(name, work) {
  try {
    await work();
    console.log(`check workflow.${name} ok`);
  } catch (error) {
    process.exitCode = 1;
    console.log(`check workflow.${name} FAILED: ${error.stack}`);
  }
}

async function ends(id, status, output) {
  const state = await client.waitForWorkflowCompletion(id, true, 30);
  const got = [WorkflowRuntimeStatus[state.runtimeStatus], state.serializedOutput && JSON.parse(state.serializedOutput)];
  assert.deepEqual(got, [status, output]);
  return state;
}

async function is(id, status) {
  const state = await client.getWorkflowState(id, false);
  assert.equal(WorkflowRuntimeStatus[state.runtimeStatus], status);
}

async function main() {
  const runtime = new WorkflowRuntime(options);
  for (const workflow of [chain, everything, count, fails, waits]) runtime.registerWorkflow(workflow);
  runtime.registerActivity(add).registerActivity(refuse);
  await runtime.start();

  await check("chain", async () => ends(await client.scheduleNewWorkflow(chain, 1), "COMPLETED", 4));
  await check("everything", async () => {
    // More activities than a worker of this client takes at once.
    const id = await client.scheduleNewWorkflow(everything, 200, "all");
    await client.raiseEvent(id, "go", { by: "test" });
    const state = await ends(id, "COMPLETED", [20303, { by: "test" }]);
    assert.equal(state.getCustomStatus(), "nearly done");
  });
  await check("continue_as_new", async () => ends(await client.scheduleNewWorkflow(count, 1), "COMPLETED", 5));
  // This client has no policy for them: the workflow sees the first failure.
  await check("retries", async () => {
    const state = await ends(await client.scheduleNewWorkflow(fails), "FAILED", undefined);
    assert.match(state.workflowFailureDetails.getErrorMessage(), /refused/);
  });
  await check("steered", async () => {
    const id = await client.scheduleNewWorkflow(waits);
    await client.suspendWorkflow(id);
    await is(id, "SUSPENDED");
    await client.resumeWorkflow(id);
    await is(id, "RUNNING");
    await client.terminateWorkflow(id, "enough");
    await ends(id, "TERMINATED", "enough");
    assert.equal(await client.purgeWorkflow(id), true);
    assert.equal(await client.getWorkflowState(id, false), undefined);
  });
  // With STAY it goes on as a worker, for workflows of other apps.
  if (!process.env.STAY) process.exit();
}

main();
