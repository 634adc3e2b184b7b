// Requests to the console's API: the token, paths, and polling.
import { useEffect, useState } from "preact/hooks";
import { setClock } from "./clock";
import { parseExactly } from "./json";

export type Query = Record<string, string | number | boolean | null | undefined>;
/** The last answer to a request, and why the newest attempt failed, if it did. */
export type Polled<T> = { data?: T; error?: ApiError };

const TOKEN = "outrigger.token";
const TIMEOUT_MS = 30_000;
/** After this long without a new answer, the last one is marked as old. */
const LATE_MS = 8_000;

/** A request that failed. The status is 0 if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export const token = () => localStorage.getItem(TOKEN);

/** Signs in, or out with null. */
export function setToken(value: string | null) {
  if (value) localStorage.setItem(TOKEN, value);
  else localStorage.removeItem(TOKEN);
  dispatchEvent(new Event("token"));
}

/** A query string without its empty parameters. */
export function search(query: Query = {}): string {
  const given = Object.entries(query).filter(([, value]) => value != null && value !== "" && value !== false);
  const text = given
    .map(([name, value]) => `${encodeURIComponent(name)}=${encodeURIComponent(String(value))}`)
    .join("&");
  return text && `?${text}`;
}

/** The path of a route at a runtime of `app`. The app `-` is any app. */
export function route(app: string, segments: string[], query?: Query, version = "v1.0-alpha1"): string {
  return `apps/${[app, version, ...segments].map(encodeURIComponent).join("/")}${search(query)}`;
}

export const insight = (name: string, query?: Query) => route("-", ["insight", name], query);
export const metadataOf = (app: string) => route(app, ["metadata"], {}, "v1.0");

async function request(method: string, path: string, body?: string): Promise<string> {
  // The browser would resolve such a segment, however it is escaped, and ask another route.
  if (/^[^?]*\/\.\.?(\/|\?|$)/.test(path))
    throw new ApiError(400, 'A browser cannot ask for the name "." or "..". Use the command line.');
  // A header cannot hold other characters. With them replaced, the token is refused like any wrong one.
  const headers = { authorization: `Bearer ${token()?.replace(/[^ -~]/g, "?")}`, "content-type": "application/json" };
  const sent = Date.now();
  const response = await fetch(`api/v1/${path}`, {
    method,
    headers,
    body,
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(() => {
    throw new ApiError(
      0,
      method === "GET" ? "The runtime does not answer." : "The runtime did not answer. The action may have been done.",
    );
  });
  setClock(response.headers.get("date"), sent);
  const text = await response.text();
  if (response.ok) return text;
  let message = text || `The status is ${response.status}.`;
  try {
    message = JSON.parse(text).message ?? message;
  } catch {
    // A proxy may answer with text.
  }
  throw new ApiError(response.status, message);
}

/** Reads an answer that holds users' JSON. */
export const getExactly = async <T>(path: string) => parseExactly(await request("GET", path)) as T;

/** Posts a request that changes nothing. */
export const inquire = async <T>(path: string, body: unknown) =>
  JSON.parse(await request("POST", path, JSON.stringify(body))) as T;

/** Has every view read its data again. */
export const refresh = () => dispatchEvent(new Event("refresh"));

/** Does an action, and then has every view read its data again. */
export async function post<T>(path: string, body?: unknown, method = "POST"): Promise<T> {
  try {
    return JSON.parse((await request(method, path, JSON.stringify(body))) || "{}");
  } finally {
    refresh();
  }
}

const asJson = (text: string) => JSON.parse(text || "{}");

/** Reads `path` now and then at intervals, while the page is visible. A null path reads nothing. A `body` is posted. */
export function usePoll<T>(
  path: string | null,
  everyMs = 2_000,
  parse: (text: string) => T = asJson,
  body?: string,
): Polled<T> {
  const [state, setState] = useState<Polled<T> & { path?: string }>({});
  useEffect(() => {
    if (!path) return;
    let timer = 0;
    let turn = 0;
    let last: string | undefined;
    const read = async () => {
      clearTimeout(timer);
      const mine = ++turn;
      const late = setTimeout(() => {
        if (mine !== turn || last === undefined) return;
        last = undefined;
        setState((old) => ({ ...old, error: new ApiError(0, "The runtime is slow to answer.") }));
      }, LATE_MS);
      try {
        if (mine === 1 || !document.hidden) {
          const text = await request(body ? "POST" : "GET", path, body);
          if (mine !== turn) return;
          if (text !== last) setState({ path, data: parse(text) });
          last = text;
        }
      } catch (cause) {
        if (mine !== turn) return;
        last = undefined;
        const error = cause instanceof ApiError ? cause : new ApiError(0, String(cause));
        setState((old) => ({ path, error, data: old.path === path ? old.data : undefined }));
      } finally {
        clearTimeout(late);
      }
      timer = setTimeout(read, everyMs);
    };
    read();
    addEventListener("refresh", read);
    return () => {
      turn = -1;
      clearTimeout(timer);
      removeEventListener("refresh", read);
    };
  }, [path, everyMs, parse, body]);
  return state.path === path ? state : {};
}
