import { transactionalStep, workflow } from "outrigger-client";
import { charge, type Payment } from "./accounts.js";

const MONTH_SECONDS = 30 * 24 * 60 * 60;

export interface Plan extends Payment {
  months: number;
}

// The step's writes and events are committed once, together with its result.
const chargeMonth = transactionalStep("chargeMonth", (payment: Payment, tx) => charge(payment, tx));

/** Charges a customer every month. It survives restarts, and ends if a charge is refused. */
export const subscription = workflow("subscription", async (ctx, plan: Plan) => {
  const { customer, cents, months } = plan;
  for (let month = 1; month <= months; month++) {
    await ctx.step(chargeMonth, { customer, cents });
    await ctx.sleep(MONTH_SECONDS);
  }
  return months * cents;
});
