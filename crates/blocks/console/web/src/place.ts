// Where the user is: the screen and its parameters, which are kept in the fragment of the URL, and the session.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { type Query, search } from "./api";
import type { Role, Session } from "./messages";

export type Parameters = Record<string, string | undefined>;
export const RANGES = ["5m", "15m", "1h", "6h", "24h", "7d", "30d"];
const ROLES: Role[] = ["metrics", "read", "write"];

export function place(): { screen: string; at: Parameters } {
  const [screen = "", ...query] = location.hash.replace(/^#\/?/, "").split("?");
  return { screen, at: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

/** The time range of all figures. */
export const since = () => RANGES.find((range) => range === place().at.since) ?? "15m";
/** The link to a screen. It keeps the time range. */
export const link = (screen: string, query: Query = {}) =>
  `#/${screen}${search({ since: place().at.since, ...query })}`;
/** The link to this screen with some parameters changed. */
export const here = (query: Query) => link(place().screen, { ...place().at, ...query });
export const go = (to: string) => location.assign(to);

export const SessionContext = createContext<Session>({ name: "", role: "metrics", version: "", traceUrl: null });
export const useSession = () => useContext(SessionContext);
/** The operator, as histories and batches name them. The audit trail has the same name. */
export const useOperator = () => `user ${useSession().name}`;
/** Whether the token has at least this role. */
export const useRole = (role: Role) => ROLES.indexOf(useSession().role) >= ROLES.indexOf(role);
