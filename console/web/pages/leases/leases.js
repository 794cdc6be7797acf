// The list of leases, and one lease with its keys.

import { call } from "../../api/client.js";
import { getLease, getLeases, leaseIds } from "../../api/leases.js";
import { decode, label } from "../../lib/bytes.js";
import { count, counted, duration, hexId } from "../../lib/format.js";
import { go, href, keyHref } from "../../lib/route.js";
import { mayWrite } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { button, live, toast } from "../../ui/feedback.js";
import { confirmDanger } from "../../ui/form.js";
import {
  bar,
  card,
  code,
  facts,
  heading,
  link,
  muted,
  notice,
  row,
  state,
  table,
} from "../../ui/parts.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

const PAGE_LEASES = 25;
const SHOWN_KEYS = { inList: 3, alone: 500 };
const POLL_MS = 2000;
/** @type {Column[]} */
const COLUMNS = [
  "Lease",
  "Time left",
  ["TTL", "number wide"],
  "Keys",
  ["Actions", "controls wide"],
];

/** @param {Api.Int} id */
export const leaseLink = (id) => link(href("leases/lease", { id: hexId(id) }), code(hexId(id)));

/** @param {Api.Lease} lease */
export function timeLeft({ TTL, grantedTTL }) {
  const [left, whole] = [Number(TTL ?? 0), Number(grantedTTL)];
  return h(
    "span",
    "gauge",
    bar("Time left", left, whole, left < whole / 4 ? "warn" : "good"),
    duration(left),
  );
}

/** @param {import("../../api/leases.js").Listed["extent"]} extent */
export function extentNote(extent) {
  if (extent === "all") return undefined;
  const rest =
    extent === "some keys" &&
    "Only some of those keys were searched. A key's page links to its lease.";
  return notice("info", "These are found among the keys that you may read", rest);
}

/** @param {Api.Base64} key */
const keyLink = (key) => link(keyHref(decode(key)), code(label(decode(key))));

/** @param {Api.Int} ID @param {AbortSignal} signal */
async function revoke(ID, signal) {
  const { keys = [], isHidden } = await getLease(ID, signal);
  const attached = isHidden
    ? "all its keys"
    : h("strong", "", counted(keys.length, "attached key"));
  const text = ["Revokes lease ", code(hexId(ID)), " and deletes ", attached, "."];
  return confirmDanger("Revoke lease", "Revoke", text, async () => {
    await call("Lease/LeaseRevoke", { ID });
    toast(`Revoked lease ${hexId(ID)}.`);
  });
}

/** @param {Visit} visit */
export function leasesPage({ query, signal }) {
  /** @param {Awaited<ReturnType<typeof getLease>>} lease */
  const leaseRow = (lease) => {
    const { ID, keys = [], isHidden } = lease;
    const more = keys.length - SHOWN_KEYS.inList;
    const names = keys.slice(0, SHOWN_KEYS.inList).map((key) => h("div", "", keyLink(key)));
    const note = isHidden
      ? "Not readable by you"
      : keys.length === 0
        ? "None"
        : more > 0 && `and ${count(more)} more`;
    const action = button(
      "Revoke",
      () => revoke(ID, signal).then(view.refresh),
      "small risky",
      `Revoke ${hexId(ID)}`,
    );
    return row(COLUMNS, ID, [
      leaseLink(ID),
      timeLeft(lease),
      duration(lease.grantedTTL),
      [names, muted(note)],
      mayWrite() && action,
    ]);
  };
  const view = live(
    signal,
    () => POLL_MS,
    async () => {
      const { ids, extent } = await leaseIds(signal);
      if (ids.length === 0) {
        return [
          extentNote(extent),
          card(
            "",
            "",
            state("clock", "No leases", [
              "A lease deletes its keys unless it is renewed. Try ",
              code("instarctl lease grant 60"),
              ".",
            ]),
          ),
        ];
      }
      const pages = Math.ceil(ids.length / PAGE_LEASES);
      const page = Math.min(pages, Math.max(1, parseInt(query.get("page") ?? "") || 1));
      const leases = await getLeases(
        ids.slice((page - 1) * PAGE_LEASES, page * PAGE_LEASES),
        signal,
      );
      const turn = (/** @type {string} */ text, /** @type {number} */ to) =>
        to >= 1 &&
        to <= pages &&
        h("a", { class: "button small", href: href("leases", { page: String(to) }) }, text);
      const paging = pages > 1 && [
        muted(`Page ${count(page)} of ${count(pages)}`),
        turn("Previous", page - 1),
        turn("Next", page + 1),
      ];
      const list = table("Leases", COLUMNS, leases.map(leaseRow));
      return [extentNote(extent), card(counted(ids.length, "lease"), paging, list)];
    },
  );
  return [
    heading("Leases", "A lease that is not renewed expires, and its keys are deleted."),
    view.element,
  ];
}

/** @param {Visit} visit */
export function leasePage({ query, signal }) {
  const typed = query.get("id") ?? "";
  const [, sign, digits] = /^(-?)([0-9a-f]{1,16})$/i.exec(typed) ?? [];
  const gone = () =>
    card(
      "",
      "",
      state("clock", "The lease does not exist", "It may have expired, or been revoked."),
    );
  const view = live(
    signal,
    () => POLL_MS,
    async () => {
      const lease = digits
        ? await getLease(
            String(BigInt.asIntN(64, BigInt(`0x${digits}`) * (sign ? -1n : 1n))),
            signal,
          )
        : undefined;
      if (!lease || lease.TTL === "-1") return gone();
      const { ID, keys = [], isHidden } = lease;
      const items = keys.slice(0, SHOWN_KEYS.alone).map((key) => h("li", "", keyLink(key)));
      const more =
        keys.length > items.length &&
        h("footer", "muted", `and ${count(keys.length - items.length)} more`);
      const none = state("key", isHidden ? "You may not read its keys" : "No keys are attached");
      const action = button(
        "Revoke",
        async () => (await revoke(ID, signal)) && go("#/leases"),
        "small risky",
      );
      return [
        card(
          "",
          "",
          facts([
            ["Time left", timeLeft(lease)],
            ["TTL", duration(lease.grantedTTL)],
          ]),
        ),
        card(
          isHidden ? "Keys" : counted(keys.length, "attached key"),
          mayWrite() && action,
          items.length > 0 ? h("ul", "list", items) : none,
          more,
        ),
      ];
    },
  );
  return [heading(`Lease ${typed}`, link("#/leases", "All leases")), view.element];
}
