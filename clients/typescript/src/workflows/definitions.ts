// What an app declares: workflows and steps, and the signals, queries and updates of workflows.

import type { Transaction } from "../transaction.js";
import type { StepAttempt } from "./attempt.js";
import type { WorkflowContext } from "./context.js";
import { check } from "./guard.js";

const RESERVED_PREFIX = "outrigger.";
const DEFAULT_RETRY = { attempts: 10, firstPauseSeconds: 1, longestPauseSeconds: 300, factor: 2 };
/** More growth than this could overflow before the pause is cut to the longest. */
const MAX_DOUBLINGS = 64;

/** How often a step is tried. A step that throws `Rejected` is not tried again. */
export interface Retry {
  /** By default 10. */
  attempts?: number;
  /** By default 1. */
  firstPauseSeconds?: number;
  /** By default 300. */
  longestPauseSeconds?: number;
  /** By which the pauses grow. By default 2. */
  factor?: number;
}

export interface InputOptions<I> {
  /** Checks an input at run time, and throws if it is wrong. The `parse` of a schema fits. */
  parse?: (data: unknown) => I;
}

export interface StepOptions<I = unknown> extends InputOptions<I> {
  /** Unless `ctx.step` says otherwise. */
  retry?: Retry;
  /** An attempt fails if it takes longer. */
  timeoutSeconds?: number;
  /** An attempt fails if it does not call `heartbeat` for this long. */
  heartbeatTimeoutSeconds?: number;
  /** Whether a replay must give the step the input that is stored. By default true. */
  compareInput?: boolean;
}

/** Something with a name, under which it is stored. */
export interface Declaration<Kind extends string = string> {
  readonly kind: Kind;
  readonly name: string;
  /** For messages, such as "the step charge". */
  readonly title: string;
  /** The app that has it, if that is another. */
  readonly app?: string;
  readonly parse?: (data: unknown) => unknown;
}

/** Only for the compiler. */
interface Typed<I, R> {
  readonly types?: (input: I) => R;
}

export interface Workflow<I = never, R = unknown> extends Declaration<"workflow"> {
  readonly run: (ctx: WorkflowContext, input: I) => Promise<R>;
}

export interface Step<I = never, R = unknown> extends Declaration<"step"> {
  /** The function, for a unit test. */
  readonly run: (input: I, attempt?: StepAttempt, tx?: Transaction) => R | Promise<R>;
  readonly options: StepOptions;
  readonly isTransactional: boolean;
}

export type Signal<T = true> = Declaration<"signal"> & Typed<T, T>;
export type WorkflowQuery<I, R> = Declaration<"query"> & Typed<I, R>;
export type Update<I, R> = Declaration<"update"> & Typed<I, R>;
export type Definition = Workflow | Step;

/** Keeps an argument from widening the type that a declaration has given. */
export type Given<T> = [T][T extends unknown ? 0 : never];
/** An input, which may be left out if there is none, and options. */
export type Arguments<I, Options = never> = undefined extends I
  ? [input?: Given<I>, options?: Options]
  : [input: Given<I>, options?: Options];
/** The data of a signal, which may be left out if it has none, and options. */
export type SignalArguments<T, Options> = [T] extends [true]
  ? [data?: true, options?: Options]
  : [data: Given<T>, options?: Options];

const registry = new Map<string, { definition: Definition; source: string }>();

/** All workflows and steps that the loaded modules declare. */
export function declared(): Definition[] {
  return [...registry.values()].map(({ definition }) => definition);
}

export function byName<Kind extends Definition["kind"]>(kind: Kind, all: readonly Definition[]) {
  const wanted = all.filter((one): one is Extract<Definition, { kind: Kind }> => one.kind === kind);
  return new Map(wanted.map((one) => [one.name, one]));
}

function register<D extends Definition>(definition: D, code: (...all: never[]) => unknown): D {
  checkName(definition.name);
  const source = String(code);
  // A test runner may load a module twice.
  if ((registry.get(definition.title)?.source ?? source) !== source)
    throw new RangeError(`${definition.title} is declared twice: give one of them another name`);
  registry.set(definition.title, { definition, source });
  return definition;
}

function checkName(name: string): string {
  if (!name || name.startsWith(RESERVED_PREFIX))
    throw new RangeError(`a name must not be empty or begin with "${RESERVED_PREFIX}": "${name}"`);
  return name;
}

function declaration<Kind extends string>(
  kind: Kind,
  name: string,
  { parse }: InputOptions<unknown> = {},
): Declaration<Kind> {
  return { kind, name, title: `the ${kind} ${name}`, parse };
}

/** Declares a workflow. Its code is replayed, so it leaves all effects to steps. */
export function workflow<I = void, R = void>(
  name: string,
  run: (ctx: WorkflowContext, input: I) => Promise<R>,
  options?: InputOptions<I>,
): Workflow<I, R> {
  return register({ ...declaration("workflow", name, options), run }, run);
}

/** Declares a step. It runs at least once, so give its calls `attempt.key`. */
export function step<I = void, R = void>(
  name: string,
  run: (input: I, attempt: StepAttempt) => R | Promise<R>,
  options: StepOptions<I> = {},
): Step<I, R> {
  return register(makeStep(name, run, options, false), run);
}

/** Declares a step whose writes and events are committed once, together with its result. */
export function transactionalStep<I = void, R = void>(
  name: string,
  run: (input: I, tx: Transaction, attempt: StepAttempt) => R | Promise<R>,
  options: StepOptions<I> = {},
): Step<I, R> {
  const inOrder = (input: I, attempt: StepAttempt, tx: Transaction) => run(input, tx, attempt);
  return register(makeStep(name, inOrder, options, true), run);
}

export function makeStep<I, R>(
  name: string,
  run: (input: I, attempt: StepAttempt, tx: Transaction) => R | Promise<R>,
  options: StepOptions,
  isTransactional: boolean,
): Step<I, R> {
  retryPolicy(options.retry);
  const declaredStep = declaration("step", name, options);
  const guarded: Step<I, R>["run"] = (input, attempt, tx) => {
    check(declaredStep.title, "would run again in each replay: use ctx.step()");
    return run(input, attempt as StepAttempt, tx as Transaction);
  };
  return { ...declaredStep, run: guarded, options, isTransactional };
}

/** Gives types to a workflow of another app. */
export function remoteWorkflow<I = void, R = void>(app: string, name: string): Workflow<I, R> {
  return { ...declaration("workflow", name), app, run: () => elsewhere(app, name) };
}

/** Gives types to a step of another app. */
export function remoteStep<I = void, R = void>(
  app: string,
  name: string,
  options: Pick<StepOptions, "retry" | "compareInput"> = {},
): Step<I, R> {
  return { ...makeStep<I, R>(name, () => elsewhere(app, name), options, false), app };
}

function elsewhere(app: string, name: string): never {
  throw new TypeError(`${name} runs only in the app ${app}`);
}

/** Declares a message to a workflow. One without data arrives as `true`. */
export function signal<T extends object | string | number | bigint | boolean = true>(
  name: string,
  options?: InputOptions<T>,
): Signal<T> {
  return declaration("signal", checkName(name), options);
}

/** Declares a question that changes nothing: `query<Input, Result>(name)`. */
export function query<I, R>(name: string, options?: InputOptions<I>): WorkflowQuery<I, R> {
  return declaration("query", checkName(name), options);
}

/** Declares a change that is refused or answered: `update<Input, Result>(name)`. */
export function update<I, R>(name: string, options?: InputOptions<I>): Update<I, R> {
  return declaration("update", checkName(name), options);
}

export function retryPolicy(retry: Retry | undefined): Required<Retry> {
  if (!retry) return DEFAULT_RETRY;
  const {
    attempts = DEFAULT_RETRY.attempts,
    firstPauseSeconds = DEFAULT_RETRY.firstPauseSeconds,
    longestPauseSeconds = DEFAULT_RETRY.longestPauseSeconds,
    factor = DEFAULT_RETRY.factor,
  } = retry;
  if (!(attempts >= 1 && factor >= 1 && firstPauseSeconds >= 0 && longestPauseSeconds >= 0))
    throw new RangeError("attempts and factor must be at least 1, and pauses at least 0");
  return { attempts, firstPauseSeconds, longestPauseSeconds, factor };
}

export function pauseSeconds(retry: Required<Retry>, attempt: number): number {
  const growth = retry.factor ** Math.min(attempt - 1, MAX_DOUBLINGS);
  return Math.min(retry.firstPauseSeconds * growth, retry.longestPauseSeconds);
}
