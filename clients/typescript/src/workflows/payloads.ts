// The values and errors of an app as the protocol has them. A value is a string of JSON.

import { inspect } from "node:util";
import { InvalidValue, Rejected } from "../errors.js";
import type { CodeError, PostWorkerResultsBody } from "../generated.js";
import { parseJson, stringifyJson } from "../json.js";
import type { Declaration } from "./definitions.js";

const MAX_STACK_CHARACTERS = 8000;
const MAX_MESSAGE_CHARACTERS = 4000;

export type TurnResult = NonNullable<PostWorkerResultsBody["turns"]>[number];
export type StepResult = NonNullable<PostWorkerResultsBody["steps"]>[number];
export type Payload = string | null | undefined;

export function dump(value: unknown, what: string, maxBytes = Infinity): string {
  let text: string;
  let bytes: number;
  try {
    if (value instanceof Promise) throw new TypeError("it is a promise: is an await missing?");
    text = stringifyJson(value);
    bytes = Buffer.byteLength(text);
  } catch (error) {
    throw new InvalidValue(`${what} cannot be stored: ${messageOf(error)}`);
  }
  if (bytes > maxBytes) {
    throw new InvalidValue(
      `${what} has ${bytes} bytes, and ${maxBytes} are allowed: ` +
        "keep it in a store or a bucket, and pass its key",
    );
  }
  return text;
}

/** Text that is no JSON, such as an input that was typed on a command line, is a string. */
export function load(text: Payload): unknown {
  try {
    return parseJson(text ?? "null");
  } catch {
    return text;
  }
}

export function loadInput({ parse, title }: Declaration, text: Payload): unknown {
  try {
    return parse ? parse(load(text)) : load(text);
  } catch (error) {
    throw new InvalidValue(`the input of ${title} does not fit its type: ${messageOf(error)}`);
  }
}

/** Whether two inputs are equal, apart from fields that a deploy has added or removed. */
export function agrees(stored: unknown, given: unknown): boolean {
  if (!isObject(stored) || !isObject(given)) return stored === given;
  if (Array.isArray(stored) !== Array.isArray(given)) return false;
  if (Array.isArray(stored) && stored.length !== given.length) return false;
  const names = Object.keys(stored);
  const shared = names.filter((name) => Object.hasOwn(given, name));
  const isSubset = shared.length === Math.min(names.length, Object.keys(given).length);
  return isSubset && shared.every((name) => agrees(stored[name], given[name]));
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}

/** Anything can be thrown, and an error of another realm is no `instanceof Error`. */
export function messageOf(error: unknown): string {
  if (isObject(error) && typeof error.message === "string") return error.message;
  return typeof error === "string" ? error : inspect(error);
}

/** `error` for the runtime, which knows a refusal by its type. */
export function describe(error: unknown, place?: string): CodeError {
  const { name, stack } = isObject(error) ? error : { name: undefined, stack: undefined };
  let type = typeof name === "string" ? name : "Error";
  if (error instanceof Rejected) type = error.isFinal ? "Rejected" : "TemporaryRefusal";
  else if (error instanceof Error && type === "Error") type = error.constructor.name || type;
  const message = messageOf(error).slice(0, MAX_MESSAGE_CHARACTERS);
  return {
    type,
    message: wellFormed(place ? `${message} (at ${place})` : message),
    stack: typeof stack === "string" ? wellFormed(stack.slice(0, MAX_STACK_CHARACTERS)) : undefined,
  };
}

/** Half of a surrogate pair would make the runtime refuse the whole batch of results. */
export function wellFormed(text: string): string {
  return Buffer.from(text).toString();
}
