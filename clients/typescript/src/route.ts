/** A method, and a path that is already encoded. */
export interface Route {
  method: string;
  path: string;
}

/** Encodes any text as one segment of a path. */
export function segment(text: string): string {
  // An empty segment would select another route.
  if (text === "") throw new RangeError("a key, id or name must not be empty");
  return text === "." || text === ".." ? text.replaceAll(".", "%2E") : encodeURIComponent(text);
}

/** Encodes a path in which only the slashes have a meaning, and drops its leading slash. */
export function segments(path: string): string {
  return path.replace(/^\//, "").replace(/[^/]+/g, segment);
}

/** Headers, metadata or a query. Entries that are undefined are left out. */
export type Fields = Record<string, string | number | bigint | boolean | undefined>;

/** The defined entries, as strings. */
export function strings(fields: Fields): Record<string, string> {
  const defined: Record<string, string> = {};
  for (const name of Object.keys(fields)) {
    if (fields[name] !== undefined) defined[name] = String(fields[name]);
  }
  return defined;
}

/** Metadata as the parameters of a query. */
export function asQuery(metadata: Fields): Fields {
  return Object.fromEntries(
    Object.entries(metadata).map(([name, value]) => [`metadata.${name}`, value]),
  );
}

/** The query with its `?`, or nothing. */
export function queryString(query: Fields): string {
  const pairs = Object.entries(strings(query)).map((pair) =>
    pair.map(encodeURIComponent).join("="),
  );
  return pairs.length > 0 ? `?${pairs.join("&")}` : "";
}
