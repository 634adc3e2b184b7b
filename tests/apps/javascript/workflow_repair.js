// Workflows with bugs that the new version has fixed, for `tests/it/repairs.rs`, which describes the cases.
"use strict";
/* global console, process, require */

const { WorkflowRuntime } = require("@dapr/dapr");

const isOld = process.env.VERSION === "old";

// This SDK has no task execution ids and no retry policies.
function work(_ctx, step) {
  console.log(`ran ${step} none`);
  if (isOld && step.endsWith("/mail")) throw new Error(`${step} is down`);
  return "done";
}

async function* order(ctx, kind) {
  const id = ctx.getWorkflowInstanceId();
  const step = (name) => ctx.callActivity(work, `${id}/${name}`);
  if (isOld && kind === "start") throw new Error("currency");
  yield step("charge");
  if (isOld && kind === "code") throw new Error("currency");
  let result = "done";
  if (kind === "step") {
    result = yield step("mail");
  } else if (kind === "fan-out") {
    yield ctx.whenAll([step("mail"), step("flaky")]);
  } else if (kind === "child") {
    result = yield ctx.callChildWorkflow(order, "step", `${id}-child`);
  } else if (kind === "compensates") {
    try {
      yield step("mail");
    } catch (error) {
      yield step("refund");
      throw error;
    }
  }
  yield ctx.waitForExternalEvent("packed");
  return result;
}

const runtime = new WorkflowRuntime().registerWorkflow(order).registerWorkflowWithName("patient", order);
runtime.registerActivity(work).start();
