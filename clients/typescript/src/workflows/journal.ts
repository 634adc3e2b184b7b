// The commands of one run: those that its code has made, and which of them are stored.
//
// A command gets its number at the end of its turn. In a replay it takes that of the stored command
// that it matches. So the order among the commands of one turn does not matter.

import type { TurnCommand, TurnEvent } from "../generated.js";
import { agrees, load } from "./payloads.js";
import { UNKNOWN_PLACE } from "./places.js";

export const WORK = ["step", "child"];
export const MESSAGES = ["send", "reply"];
/**
 * A replay knows by this command that a step was to be retried. So it is stored even if the code has
 * stopped waiting for it, or has ended, within the same turn.
 */
export const BACKOFF = "backoff";
const SHOWN_CHARACTERS = 200;
const NOUNS: Record<string, (name: string) => string> = {
  step: (name) => `the step ${name}`,
  child: (name) => `the child workflow ${name}`,
  sleep: () => "a timer",
  wait: (name) => `the wait for the signal ${name}`,
  backoff: () => "the pause before a retry",
  send: (name) => `the signal ${name}`,
  reply: () => "the answer to an update",
};

/** The code does not ask for the stored command `number`. */
export class Diverged extends Error {
  override name = "Diverged";

  constructor(
    message: string,
    readonly number: number,
  ) {
    super(message);
  }
}

export interface Command {
  message: TurnCommand;
  /** Known only in a replay that traces calls. */
  place?: string;
  onOutcome?: (event: TurnEvent) => void;
  ignoresInput?: boolean;
}

function isLike({ message }: Command, stored: TurnCommand): boolean {
  return stored.type === message.type && stored.name === message.name;
}

function isSame(command: Command, stored: TurnCommand): boolean {
  const { type, id, input } = command.message;
  // A further attempt is known by its key, since a rerun may have given it another input.
  if (type === "step" && id) return stored.type === "step" && stored.id === id;
  return isLike(command, stored) && stored.input === input;
}

function isClose(command: Command, stored: TurnCommand): boolean {
  if (!isLike(command, stored)) return false;
  if (command.ignoresInput || stored.anyInput) return true;
  return agrees(load(stored.input), load(command.message.input));
}

/** What tells two children with one input apart, or two timers. */
function identityOf({ type, name, id, at }: TurnCommand): string {
  return [type, name, id, at].join("\n");
}

function shown({ type, name, input }: TurnCommand): string {
  const noun = NOUNS[type]?.(name) ?? type;
  return !input || type === "reply" ? noun : `${noun} with ${input.slice(0, SHOWN_CHARACTERS)}`;
}

export class Journal {
  readonly #unsent = new Set<Command>();
  readonly #open = new Map<number, Command>();
  readonly #withdrawn = new Set<number>();
  #lastNumber = 0;

  add(command: Command): Command {
    this.#unsent.add(command);
    return command;
  }

  /** The code no longer waits for `command`. A step or a child stays open until it ends. */
  withdraw(command: Command, tell = true): void {
    const { number, type } = command.message;
    if (type === BACKOFF) command.onOutcome = undefined;
    else this.#unsent.delete(command);
    if (this.#open.get(number) !== command) return;
    if (!WORK.includes(type)) this.#open.delete(number);
    if (tell) this.#withdrawn.add(number);
  }

  /** The command whose outcome has arrived, unless it was withdrawn. */
  close(number: number): Command | undefined {
    const command = this.#open.get(number);
    this.#withdrawn.delete(number);
    this.#open.delete(number);
    return command;
  }

  /** The steps and children that have been stored, and have not ended. */
  running(): Command[] {
    return [...this.#open.values()].filter(({ message }) => WORK.includes(message.type));
  }

  /** Ends a new turn. Returns its commands of these `types`, and the withdrawn numbers. */
  flush(types?: string[]): { commands: TurnCommand[]; withdrawn: number[] } {
    const commands: TurnCommand[] = [];
    for (const command of this.#unsent) {
      const { type } = command.message;
      if (types && !types.includes(type) && type !== BACKOFF) continue;
      this.#markStored(command, this.#lastNumber + 1);
      commands.push(command.message);
    }
    const withdrawn = [...this.#withdrawn];
    this.#withdrawn.clear();
    return { commands, withdrawn };
  }

  /** Ends a replayed turn. `state` says what the code does if it asks for nothing. */
  match(storedCommands: TurnCommand[], state: () => string): void {
    this.#withdrawn.clear();
    const byIdentity = new Map<string, Set<Command>>();
    for (const command of this.#unsent) {
      const identity = identityOf(command.message);
      byIdentity.set(identity, (byIdentity.get(identity) ?? new Set<Command>()).add(command));
    }

    // The best matches come first, so that no worse one takes their commands.
    let left = storedCommands;
    for (const fits of [isSame, isClose])
      left = left.filter((one) => !this.#claim(byIdentity.get(identityOf(one)), fits, one));
    for (const fits of [isSame, isClose])
      left = left.filter((one) => !this.#claim(this.#unsent, fits, one));
    const [missing] = left;
    if (missing) throw new Diverged(this.#difference(missing, state), missing.number);
  }

  /** Gives the number of `stored` to the first candidate that fits, if one does. */
  #claim(candidates: Set<Command> | undefined, fits: typeof isLike, stored: TurnCommand): boolean {
    for (const command of candidates ?? []) {
      if (!fits(command, stored)) continue;
      candidates?.delete(command);
      this.#markStored(command, stored.number);
      return true;
    }
    return false;
  }

  #markStored(command: Command, number: number): void {
    this.#unsent.delete(command);
    command.message.number = number;
    this.#lastNumber = Math.max(this.#lastNumber, number);
    if (command.onOutcome) this.#open.set(number, command);
  }

  #difference(stored: TurnCommand, state: () => string): string {
    const history = `but number ${stored.number} in the history is ${shown(stored)}`;
    const alike = [...this.#unsent].find((command) => isLike(command, stored));
    const [asked] = alike ? [alike] : this.#unsent;
    if (!asked) return `${state()}, ${history}`;
    const hint =
      alike && stored.type === "step"
        ? ". If that is intended, declare the step with compareInput: false"
        : "";
    return `${asked.place ?? UNKNOWN_PLACE} asks for ${shown(asked.message)}, ${history}${hint}`;
  }
}
