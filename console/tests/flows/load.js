// The Load page.

import { MARKUP } from "../support/browser.js";
import { underLoad } from "../support/load.js";

/** @type {import("../support/browser.js").Flow} */
export async function loadLeadsFromAClientToItsKeys(tab, cluster) {
  const key = `/busy/${MARKUP}`;
  await underLoad(cluster, [key], async () => {
    await cluster.post("kv/range", { key: btoa(key) }, cluster.members[1], MARKUP);
    await tab.visit("load", { prefix: "/busy/" });
    await tab.sees(MARKUP, tab.row(MARKUP));
    await tab.checkAccessible();
    await tab.row("node").getByRole("link").first().click();
    await tab.sees("User agent: node");
    await tab.follow("/busy/");
    await tab.follow(key);
    await tab.sees("count");
  });
  await tab.visit("load", { by: "size", prefix: "/busy/" });
  await tab.sees(key, tab.card("Largest keys"));
  await tab.sees(/^1$/, tab.card("Prefixes"));
  await tab.checkAccessible();
  await tab.press("Remove the filter Prefix: /busy/");
  await tab.follow("Methods");
  await tab.sees("Load/Sizes");
}
