// The conversions on which editing depends, for every short string of troublesome pieces.

import assert from "node:assert/strict";
import { test } from "node:test";
import { fromHex, fromLabel, hex, label, prefixEnd } from "../web/lib/bytes.js";

const PIECES = [
  "",
  "\\",
  "x",
  "X",
  "4",
  " ",
  "\0",
  "\n",
  "\xff",
  "\xc3",
  "\xa4",
  "\xe2\x80\xae",
  "\xed\xa0\x80",
];

test("labels and hex are reversible", () => {
  let all = [""];
  for (let length = 0; length < 4; length++)
    all = all.flatMap((start) => PIECES.map((it) => start + it));
  for (const bytes of new Set(all)) {
    assert.equal(fromLabel(label(bytes)), bytes);
    assert.doesNotMatch(label(bytes), /[\p{Cc}\p{Cf}]/u);
    assert.equal(fromHex(hex(bytes)), bytes);
  }
  assert.equal(label("a\\b \xc3\xa4"), "a\\b ä");
});

test("a prefix ends as in etcd", () => {
  const ends = ["/a/", "a\xff\xff", "\xff", ""].map(prefixEnd);
  assert.deepEqual(ends, ["/a0", "b", "\0", "\0"]);
});
