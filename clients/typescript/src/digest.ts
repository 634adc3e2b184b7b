import { createHash } from "node:crypto";

/** The SHA-256 of a text, in hexadecimal. */
export function sha256(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

/** A short id for a list of names, whatever their length and characters. */
export function identity(...names: string[]): string {
  return sha256(JSON.stringify(names));
}
