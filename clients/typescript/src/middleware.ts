// What the Express adapter does with every request.

import { timingSafeEqual } from "node:crypto";
import { type RequestHandler, type Response, text } from "express";
import { contextOf, served } from "./context.js";
import { sha256 } from "./digest.js";
import { OutriggerError } from "./errors.js";
import { parseJson, stringifyJson } from "./json.js";
import { TOKEN_HEADER } from "./transport.js";

const JSON_TYPES = ["application/json", "application/*+json"];

/** Like `response.json`, which throws at a `bigint`. */
export function sendJson(response: Response, value: unknown): void {
  response.type("json").send(stringifyJson(value));
}

export function sendError(response: Response, status: number, message: string): void {
  sendJson(response.status(status), { message });
}

export function checkToken(token: string): RequestHandler {
  // Digests have the equal lengths that a comparison in constant time needs.
  const expected = Buffer.from(sha256(token));
  return (request, response, next) => {
    if (timingSafeEqual(Buffer.from(sha256(request.get(TOKEN_HEADER) ?? "")), expected)) next();
    else sendError(response, 401, `the header ${TOKEN_HEADER} is missing or wrong`);
  };
}

export const passContext: RequestHandler = (request, response, next) => {
  const context = contextOf((name) => request.get(name));
  // Work that goes on after the response, such as a timer, is not bound by the caller's patience.
  response.once("finish", () => {
    context.deadline = undefined;
  });
  served.run(context, next);
};

/** Like `express.json`, with exact integers. */
export function parseBody(limit: number | string): RequestHandler {
  const read: RequestHandler = text({ type: JSON_TYPES, limit });
  return (request, response, next) => {
    // A route that checks a signature may have taken the raw bytes before.
    if (!request.is(JSON_TYPES) || Buffer.isBuffer(request.body)) {
      next();
      return;
    }
    if (request.readableEnded) {
      throw new OutriggerError(
        "remove express.json(): it rounds long integers, and the Service parses JSON itself",
      );
    }
    read(request, response, (error?: unknown) => {
      try {
        if (!error) request.body = request.body ? parseJson(request.body as string) : undefined;
      } catch {
        sendError(response, 400, "the body is not valid JSON");
        return;
      }
      next(error);
    });
  };
}
