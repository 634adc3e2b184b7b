// HTTP to the runtime. It uses node:http, since `fetch` would resolve a key such as `..` as a path.

import http from "node:http";
import https from "node:https";
import { urlToHttpOptions } from "node:url";
import { served, timeLeftMs, TIMEOUT_HEADER } from "./context.js";
import { Conflict, LockLost, OutriggerError, Rejected, TimedOut, WorkflowEnded } from "./errors.js";
import { jsonOrText, parseJson, stringifyJson } from "./json.js";
import { type Fields, queryString, type Route, strings } from "./route.js";
import { MAX_TIMER_MS, MS_PER_SECOND } from "./time.js";
import { check, EFFECT } from "./workflows/guard.js";

export const TOKEN_HEADER = "dapr-api-token";
export const NO_CONTENT = 204;
export const CONFLICT = 409;
const UTF8 = new TextDecoder();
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
  /** A body that is JSON already. */
  json?: string;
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
  readonly #address: http.RequestOptions;
  readonly #prefix: string;
  readonly #token: string | undefined;
  readonly #agent: http.Agent;

  constructor(options: ConnectionOptions) {
    const { DAPR_HTTP_ENDPOINT, DAPR_HTTP_PORT, DAPR_API_TOKEN } = process.env;
    const endpoint =
      options.endpoint ?? (DAPR_HTTP_ENDPOINT || `127.0.0.1:${DAPR_HTTP_PORT || DEFAULT_PORT}`);
    this.#url = new URL(endpoint.includes("://") ? endpoint : `http://${endpoint}`);
    this.#address = urlToHttpOptions(this.#url);
    this.#prefix = this.#url.pathname.replace(/\/$/, "");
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
    throw errorOf(reply);
  }

  /** Sends a request once, and returns its response whatever the status. */
  async exchange(route: Route, options: RequestOptions = {}): Promise<Reply> {
    const { method, path } = route;
    if (served.getStore()?.branch) check("the client", EFFECT);
    const leftMs = timeLeftMs();
    const ownLimitMs = (options.timeoutSeconds ?? this.timeoutSeconds) * MS_PER_SECOND;
    const limitMs = Math.floor(Math.min(ownLimitMs, leftMs, MAX_TIMER_MS));
    if (limitMs <= 0)
      throw new OutriggerError(`${method} ${path} was not sent: the deadline has passed`);
    // The headers override the runtime's own timeouts, which a mere default must not do.
    const hasDeadline = options.timeoutSeconds !== undefined || Number.isFinite(leftMs);
    const request = this.open(route, options, hasDeadline ? limitMs : undefined);
    const timer = setTimeout(
      () => request.destroy(new TimedOut(`timed out after ${limitMs} ms`)),
      limitMs,
    );
    try {
      return await new Promise<Reply>((resolve, reject) => {
        request.on("error", reject).on("response", (response) => {
          readReply(response, resolve, reject);
        });
      });
    } catch (cause) {
      throw new OutriggerError(
        `${method} ${path} got no response from the runtime at ${this.#url.origin}: ${String(cause)}`,
        { cause },
      );
    } finally {
      clearTimeout(timer);
    }
  }

  /** Sends a request, and leaves its response and its errors to the caller. */
  open({ method, path }: Route, options: RequestOptions, limitMs?: number): http.ClientRequest {
    const body =
      options.json ?? (options.body === undefined ? undefined : stringifyJson(options.body));
    const { protocol, hostname, port, auth } = this.#address;
    const request = http.request({
      protocol,
      hostname,
      port,
      auth,
      method,
      path: this.#prefix + path + (options.query ? queryString(options.query) : ""),
      agent: this.#agent,
      signal: options.signal,
      headers: strings({
        ...served.getStore()?.trace,
        [TOKEN_HEADER]: this.#token,
        // A callee reads the first header, and the runtime's own routes read the second.
        [TIMEOUT_HEADER]: limitMs,
        "x-request-timeout": limitMs && limitMs / MS_PER_SECOND,
        "content-type": body && "application/json",
        "content-length": body && Buffer.byteLength(body),
        ...options.headers,
      }),
    });
    return request.end(body);
  }

  /** A request without a body as plain data, for another thread to send. */
  plainRequest({ method, path }: Route): http.RequestOptions {
    const { protocol, hostname, port, auth } = this.#address;
    const headers = strings({ [TOKEN_HEADER]: this.#token });
    return { protocol, hostname, port, auth, method, path: this.#prefix + path, headers };
  }

  close(): void {
    this.#agent.destroy();
  }
}

/** Reads a whole response. Events cost much less than the iterator of a stream. */
export function readReply(
  response: http.IncomingMessage,
  resolve: (reply: Reply) => void,
  reject: (error: unknown) => void,
): void {
  const { statusCode: status = 0, headers } = response;
  const chunks: Buffer[] = [];
  response.on("error", reject).on("data", (chunk: Buffer) => chunks.push(chunk));
  response.on("end", () => {
    const text = UTF8.decode(Buffer.concat(chunks));
    resolve({ status, ok: status >= 200 && status < 300, headers, text });
  });
}

/** The error that a failed response of the runtime stands for. */
export function errorOf(reply: Reply): OutriggerError {
  const { message, ...details } = describe(reply);
  if (details.code === "ERR_STATE_FENCED") return new LockLost(message, details);
  if (details.code === "ERR_WORKFLOW_ENDED") return new WorkflowEnded(message, details);
  if (details.code === "ERR_WORKFLOW_REQUEST_REJECTED") return new Rejected(message);
  const isConflict = reply.status === CONFLICT && CONFLICT_CODES.has(details.code ?? "");
  return isConflict ? new Conflict(message, details) : new OutriggerError(message, details);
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
