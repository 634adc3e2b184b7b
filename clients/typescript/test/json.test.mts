import assert from "node:assert/strict";
import { test } from "node:test";
import { parseJson, stringifyJson } from "outrigger-client";

test("integers become bigint exactly where numbers stop being safe", () => {
  const text = "[9007199254740991,9007199254740992,-9007199254740993]";
  const values = [2 ** 53 - 1, 2n ** 53n, -(2n ** 53n) - 1n];
  assert.deepEqual(parseJson(text), values);
  assert.equal(stringifyJson(values), text);
});

test("digits in strings, names and fractions are left alone", () => {
  const text = String.raw`{"9007199254740993":["\\","\"9007199254740993",0.9007199254740993,9007199254740993e-2]}`;
  assert.deepEqual(parseJson(text), JSON.parse(text));
});

test("a string of several megabytes may stand beside a long integer", () => {
  const value = ['a"'.repeat(1_400_000), 2n ** 64n];
  assert.deepEqual(parseJson(stringifyJson(value)), value);
});

test("what is not JSON is refused", () => {
  assert.throws(() => parseJson("{9007199254740993:1}"), SyntaxError);
  assert.throws(() => stringifyJson({ cents: NaN }), /cents is NaN/);
});
