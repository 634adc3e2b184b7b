// Feeds turns to an instance of a workflow, and keeps its history as the runtime does.

import type { Workflow } from "outrigger-client";
import type { TurnResult } from "#workflows/payloads";
import { Turns } from "#workflows/turns";

type Item = Parameters<Turns["submit"]>[0];
type Turn = Item["history"][number];
export type Event = Turn["events"][number];
export type Command = NonNullable<TurnResult["commands"]>[number];

const TURN_MS = 1000;
const MAX_BYTES = 1 << 20;
const CACHE_SIZE = 10;

export const CANCEL: Event = { type: "cancel" };

export function done(number: number, value: unknown = null): Event {
  return { type: "done", number, value: JSON.stringify(value) };
}

export function failed(number: number, id: string, type = "Error"): Event {
  const error = { type, message: "no", permanent: type === "Rejected" };
  return { type: "failed", number, id, error };
}

export function signalled(name: string, value: unknown = true): Event {
  return { type: "signal", name, value: JSON.stringify(value) };
}

export function updated(name: string, id: string): Event {
  return { type: "update", name, id, value: "1" };
}

const workflows = new Map<string, Workflow>();
const pending = new Map<string, (result: TurnResult) => void>();
let turns: Turns | undefined;
let tokens = 0;

/** Unless `isCached`, each turn gets a new instance, which replays the history. */
export class Driver {
  readonly history: Turn[] = [];
  /** The token under which the instance is cached. */
  after?: string;
  /** The events of a turn that has paused the instance come again with the next. */
  #inbox: Event[] = [];
  /** Tests count commands from 1. A replay does not count the answer to an unhandled update. */
  readonly #numbers: number[] = [];

  constructor(
    private readonly workflow: Workflow,
    private readonly isCached = true,
  ) {
    workflows.set(workflow.name, workflow);
  }

  start(input: unknown = null): Promise<TurnResult> {
    return this.turn({ type: "start", name: this.workflow.name, value: JSON.stringify(input) });
  }

  async turn(...events: Event[]): Promise<TurnResult> {
    for (const event of events)
      this.#inbox.push({ ...event, number: this.#numbers[(event.number ?? 0) - 1] });
    const time = TURN_MS * (this.history.length + 1);
    const next: Turn = { time, events: this.#inbox, commands: [] };
    const result = await this.submit({ next });
    this.after = this.isCached && result.outcome === "waiting" ? result.token : undefined;
    if (result.commands) this.#store(next, result.commands);
    result.withdrawn = result.withdrawn?.map((number) => this.#numbers.lastIndexOf(number) + 1);
    delete result.error?.stack;
    return { ...result, token: "" };
  }

  async submit(work: Partial<Item>): Promise<TurnResult> {
    const { after } = this;
    const token = String(tokens++);
    const item = { token, instance: "id", run: "run", after, history: after ? [] : this.history };
    const result = await new Promise<TurnResult>((resolve) => {
      pending.set(token, resolve);
      turns ??= new Turns(workflows, CACHE_SIZE, (one) => pending.get(one.token)?.(one));
      turns.submit(structuredClone({ ...item, ...work }), MAX_BYTES);
    });
    // As in an app, the guard is off when the test goes on.
    await new Promise((resolve) => {
      process.nextTick(resolve);
    });
    return structuredClone(result);
  }

  #store(turn: Turn, commands: Command[]): void {
    this.#inbox = [];
    this.history.push(turn);
    for (const command of commands) {
      const stored = { name: "", ...command };
      command.number = this.#numbers.push(command.number);
      if (["step", "child"].includes(command.type)) stored.id ??= `key-${command.number}`;
      if (command.error?.type !== "Unhandled") turn.commands.push(stored);
      else for (const one of this.history) one.events = one.events.filter(isNot(stored.name));
    }
  }
}

function isNot(updateId: string): (event: Event) => boolean {
  return ({ id }) => id !== updateId;
}
