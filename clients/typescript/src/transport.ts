// HTTP to the runtime. It uses node:http, since `fetch` would resolve a key such as `..` as a path.

import http from "node:http";
import https from "node:https";
import { text as readText } from "node:stream/consumers";
import { served, timeLeftMs, TIMEOUT_HEADER } from "./context.js";
import { Conflict, LockLost, OutriggerError } from "./errors.js";
import { jsonOrText, parseJson, stringifyJson } from "./json.js";
import { type Fields, queryString, type Route, strings } from "./route.js";
import { MAX_TIMER_MS, MS_PER_SECOND } from "./time.js";

export const TOKEN_HEADER = "dapr-api-token";
export const NO_CONTENT = 204;
export const CONFLICT = 409;
const DEFAULT_PORT = "3500";
const DEFAULT_TIMEOUT_SECONDS = 60;
/** Idle connections are closed from this side, so that no request meets one that is closing. */
const IDLE_MS = 4000;
/** The 409s that mean a lost race. Others, such as a pending key, do not. */
const CONFLICT_CODES = new Set([
  "ERR_STATE_SAVE",
  "ERR_STATE_DELETE",
  "ERR_STATE_TRANSACTION",
  "ERR_STREAM_VERSION",
  "ERR_STREAM_DUPLICATE_ID",
]);

/** How to reach the runtime. */
export interface ConnectionOptions {
  /** By default `DAPR_HTTP_ENDPOINT`, or else this machine at `DAPR_HTTP_PORT` or 3500. */
  endpoint?: string;
  /** By default `DAPR_API_TOKEN`. */
  token?: string;
  /** The limit of one request, on top of any wait that it asks for. By default 60. */
  timeoutSeconds?: number;
}

export interface RequestOptions {
  query?: Fields;
  headers?: Fields;
  body?: unknown;
  timeoutSeconds?: number;
  signal?: AbortSignal;
}

export interface Reply {
  status: number;
  ok: boolean;
  headers: http.IncomingHttpHeaders;
  text: string;
}

export class Transport {
  readonly timeoutSeconds: number;
  readonly #url: URL;
  readonly #token: string | undefined;
  readonly #agent: http.Agent;

  constructor(options: ConnectionOptions) {
    const { DAPR_HTTP_ENDPOINT, DAPR_HTTP_PORT, DAPR_API_TOKEN } = process.env;
    const endpoint =
      options.endpoint ?? (DAPR_HTTP_ENDPOINT || `127.0.0.1:${DAPR_HTTP_PORT || DEFAULT_PORT}`);
    this.#url = new URL(endpoint.includes("://") ? endpoint : `http://${endpoint}`);
    this.#token = (options.token ?? DAPR_API_TOKEN) || undefined;
    this.timeoutSeconds = options.timeoutSeconds ?? DEFAULT_TIMEOUT_SECONDS;
    // Unlike the global agents, this one never follows proxy variables.
    const { Agent } = this.#url.protocol === "https:" ? https : http;
    this.#agent = new Agent({ keepAlive: true, timeout: IDLE_MS });
  }

  /** Like `send`, and returns the response's JSON. */
  async json<T>(route: Route, options?: RequestOptions): Promise<T> {
    return parseJson((await this.send(route, options)).text) as T;
  }

  /** Sends a request once, and throws unless it succeeds. */
  async send(route: Route, options?: RequestOptions): Promise<Reply> {
    const reply = await this.exchange(route, options);
    if (reply.ok) return reply;
    const { message, ...details } = describe(reply);
    if (details.code === "ERR_STATE_FENCED") throw new LockLost(message, details);
    const isConflict = reply.status === CONFLICT && CONFLICT_CODES.has(details.code ?? "");
    throw isConflict ? new Conflict(message, details) : new OutriggerError(message, details);
  }

  /** Sends a request once, and returns its response whatever the status. */
  async exchange({ method, path }: Route, options: RequestOptions = {}): Promise<Reply> {
    const ownLimitMs = (options.timeoutSeconds ?? this.timeoutSeconds) * MS_PER_SECOND;
    const limitMs = Math.floor(Math.min(ownLimitMs, timeLeftMs(), MAX_TIMER_MS));
    if (limitMs <= 0)
      throw new OutriggerError(`${method} ${path} was not sent: the deadline has passed`);
    // The headers override the runtime's own timeouts, which a mere default must not do.
    const hasDeadline = options.timeoutSeconds !== undefined || Number.isFinite(timeLeftMs());
    const body = options.body === undefined ? undefined : stringifyJson(options.body);
    const request = http.request(this.#url, {
      method,
      path: this.#url.pathname.replace(/\/$/, "") + path + queryString(options.query ?? {}),
      agent: this.#agent,
      signal: options.signal,
      headers: strings({
        ...served.getStore()?.trace,
        [TOKEN_HEADER]: this.#token,
        // A callee reads the first header, and the runtime's own routes read the second.
        [TIMEOUT_HEADER]: hasDeadline ? limitMs : undefined,
        "x-request-timeout": hasDeadline ? limitMs / MS_PER_SECOND : undefined,
        "content-type": body && "application/json",
        "content-length": body && Buffer.byteLength(body),
        ...options.headers,
      }),
    });
    const timer = setTimeout(
      () => request.destroy(new Error(`timed out after ${limitMs} ms`)),
      limitMs,
    );
    try {
      const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
        request.on("response", resolve).on("error", reject).end(body);
      });
      const { statusCode: status = 0, headers } = response;
      return { status, ok: status >= 200 && status < 300, headers, text: await readText(response) };
    } catch (cause) {
      throw new OutriggerError(
        `${method} ${path} got no response from the runtime at ${this.#url.origin}: ${String(cause)}`,
        { cause },
      );
    } finally {
      clearTimeout(timer);
    }
  }

  close(): void {
    this.#agent.destroy();
  }
}

/** What the response to a failed request says. */
export function describe({ status, text }: Reply): {
  status: number;
  code?: string;
  message: string;
} {
  // FastAPI calls the message `detail`.
  const {
    errorCode,
    detail,
    message = detail,
  } = (jsonOrText(text) ?? {}) as Record<string, unknown>;
  return {
    status,
    code: typeof errorCode === "string" ? errorCode : undefined,
    message: typeof message === "string" ? message : text || `status ${status}`,
  };
}
