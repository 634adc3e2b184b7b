// The keys, reminders and timers of one actor. All client libraries store them in the same form.
//
// The runtime cannot commit a reminder together with state. So each reminder or timer gets a unique
// id and is registered first. Then the key `schedule`, which lists the ids that count, is saved with
// the state. A call for any other id is ignored, so a failed turn neither adds nor loses a reminder.

import { randomUUID } from "node:crypto";
import type { Plan } from "./actor.js";
import * as api from "./generated.js";
import { parseJson } from "./json.js";
import { MS_PER_SECOND } from "./time.js";
import type { Transport } from "./transport.js";

export const STATE_KEY = "state";
export const SCHEDULE_KEY = "schedule";
export const RECEIPT_PREFIX = "receipt:";
/** As long as the runtime remembers the id of a transaction. */
const RECEIPT_SECONDS = 7 * 24 * 60 * 60;
/** Without a policy, the runtime gives a reminder up after three retries. */
const REMINDER_POLICY = { constant: { interval: "10s" } };

/** An entry of the schedule. `id` is the name that the runtime knows. */
export interface Registration {
  id: string;
  isTimer: boolean;
}

/** The data of a reminder or a timer. */
export interface Firing {
  name: string;
  method: string;
  arguments: unknown[];
  repeats: boolean;
}

export class ActorStorage {
  constructor(
    private readonly transport: Transport,
    private readonly type: string,
    private readonly id: string,
  ) {}

  async get<T>(key: string): Promise<T | undefined> {
    const { text } = await this.transport.send(api.getActorState(this.type, this.id, key));
    return text ? (parseJson(text) as T) : undefined;
  }

  /** Writes all of `values`, or none. */
  async save(values: Map<string, unknown>): Promise<void> {
    const body = [...values].map(([key, value]): api.ExecuteActorStateTransactionItem => {
      const isReceipt = key.startsWith(RECEIPT_PREFIX);
      const metadata = isReceipt ? { ttlInSeconds: String(RECEIPT_SECONDS) } : undefined;
      return { operation: "upsert", request: { key, value, metadata } };
    });
    await this.transport.send(api.executeActorStateTransaction(this.type, this.id), { body });
  }

  async register(name: string, plan: Plan): Promise<Registration> {
    const { isTimer, method, afterSeconds, everySeconds } = plan;
    const id = `${method}-${randomUUID()}`;
    const repeats = everySeconds !== undefined;
    const body: api.RegisterActorReminderBody = {
      dueTime: withUnit(afterSeconds),
      period: repeats ? withUnit(everySeconds) : undefined,
      data: { name, method, arguments: plan.arguments, repeats } satisfies Firing,
      failurePolicy: isTimer ? undefined : REMINDER_POLICY,
    };
    const route = isTimer ? api.registerActorTimer : api.registerActorReminder;
    await this.transport.send(route(this.type, this.id, id), { body });
    return { id, isTimer };
  }

  async unregister({ id, isTimer }: Registration): Promise<void> {
    const route = isTimer ? api.unregisterActorTimer : api.unregisterActorReminder;
    // This only tidies up: the schedule no longer lists the id, so its next call ends it.
    await this.transport.send(route(this.type, this.id, id)).catch(() => undefined);
  }
}

function withUnit(seconds: number): string {
  return `${Math.ceil(seconds * MS_PER_SECOND)}ms`;
}
