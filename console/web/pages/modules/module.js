// One module: its status and cost, its settings, and the views for calls, data and logs.

import { LONG, call } from "../../api/client.js";
import { digestName } from "../../lib/bytes.js";
import { count, counted, latency, size } from "../../lib/format.js";
import { go, href } from "../../lib/route.js";
import { mayAdminister, session } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { button, live, loaded, toast } from "../../ui/feedback.js";
import { confirmDanger, form, submit } from "../../ui/form.js";
import {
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
  tabs,
} from "../../ui/parts.js";
import { logsView } from "./logs.js";
import { grantList, statusBadge } from "./parts.js";
import { procedureView } from "./procedure.js";
import { rowsView } from "./rows.js";
import { activationForm } from "./settings.js";

/**
 * @import { Visit } from "../../lib/route.js"
 * @import { Child } from "../../ui/dom.js"
 * @import { Column } from "../../ui/parts.js"
 */

const POLL_MS = 2000;
/** @type {Column[]} */
const COLUMNS = [
  "Export",
  ["Runs", "number"],
  ["Failures", "number"],
  ["Time per run", "number"],
  ["Fuel per run", "number wide"],
];

const missing = () =>
  card("", "", state("module", "The module is not installed", link("#/modules", "All modules")));

/** @param {string} name @param {AbortSignal} signal */
async function find(name, signal) {
  const { modules = [], components = [] } = await call("Module/List", {}, { signal });
  const module = modules.find((it) => it.name === name);
  return { module, component: components.find((it) => it.digest === module?.digest) };
}

/** @param {Api.Module} module @param {() => unknown} refresh */
function actions({ name, digest, enabled }, refresh) {
  const disable = () =>
    confirmDanger(
      `Disable ${name}`,
      "Disable",
      "Requests bypass it, and calls fail. Its data is kept.",
      () => call("Module/Disable", { name }),
    );
  const remove = () =>
    confirmDanger(
      `Remove ${name}`,
      "Remove",
      "Deletes the module with its private rows. Keys that it wrote remain.",
      () => call("Module/Remove", { name }, LONG),
    );
  if (enabled) return button("Disable", () => disable().then(refresh), "small risky");
  return [
    button("Remove", async () => (await remove()) && go("#/modules"), "small risky"),
    button(
      "Enable",
      () => call("Module/Activate", { name, digest }, LONG).then(refresh),
      "small primary",
    ),
  ];
}

/** @param {Api.Module} module @param {() => unknown} refresh */
function missedReactions({ name, missed_reactions: missed }, refresh) {
  if (!missed) return false;
  const [first, revision] = [missed.first_revision, missed.last_revision];
  const where =
    first === revision ? `At revision ${first}` : `From revision ${first} to ${revision}`;
  const acknowledge = () => call("Module/Acknowledge", { name, revision }).then(refresh);
  return notice(
    "bad",
    counted(missed.count, "missed reaction"),
    `${where}: ${missed.reason ?? ""}. The keys and rows that the module derives may be wrong. `,
    mayAdminister() && button("Acknowledge", acknowledge, "small"),
  );
}

/** @param {Api.ModuleWork[]} works */
function cost(works) {
  const rows = works
    .filter((work) => work.runs)
    .map((work) => {
      const perRun = (/** @type {Api.Int | undefined} */ all) =>
        Number(all ?? 0) / Number(work.runs);
      const figures = [
        count(work.runs),
        count(work.failures),
        latency(perRun(work.time_us) / 1e6),
        count(Math.round(perRun(work.fuel))),
      ];
      return row(COLUMNS, work.export, [code(work.export), ...figures]);
    });
  const content =
    rows.length > 0 ? table("Cost", COLUMNS, rows) : state("clock", "It has not run yet");
  return card("Cost", muted("On this member, since it started"), content);
}

/** @param {string} name @param {AbortSignal} signal */
function overview(name, signal) {
  const view = live(
    signal,
    () => POLL_MS,
    async () => {
      const [{ module, component }, { works = [] }] = await Promise.all([
        find(name, signal),
        call("Module/Statistics", {}, { signal }),
      ]);
      if (!module) return missing();
      const about = facts([
        ["Version", component?.version],
        ["Size", size(component?.size_bytes)],
        ["Grants", grantList(module)],
        ["Mount", module.settings?.mount ? code(module.settings.mount) : "None"],
        ["Digest", code(digestName(module.digest))],
      ]);
      const failures = module.failures
        ? `${counted(module.failures, "failure")} in a row`
        : "Last failure";
      return [
        missedReactions(module, view.refresh),
        module.last_failure &&
          notice(module.failures ? "bad" : "info", failures, module.last_failure),
        card(
          ["Status ", statusBadge(module)],
          mayAdminister() && !module.removing && actions(module, view.refresh),
          about,
        ),
        cost(works.filter((work) => work.name === name)),
      ];
    },
  );
  return view.element;
}

/** @param {string} name @param {AbortSignal} signal */
function settings(name, signal) {
  return loaded(signal, async () => {
    const { module } = await find(name, signal);
    if (!module) return missing();
    const { fields, read } = activationForm(name, module);
    const save = async () => {
      const changes = read();
      // Only an activation can change these two, and it would enable the module.
      if (changes.grants || changes.failure_policy) {
        const now = (await find(name, signal)).module;
        if (!now?.enabled)
          throw new Error("Enable the module before you change its grants or failure policy.");
        await call("Module/Activate", { name, digest: now.digest, ...changes }, LONG);
      } else if (changes.settings) {
        await call("Module/Configure", { name, settings: changes.settings }, LONG);
      }
      toast("The settings are saved.");
      go();
    };
    const editable = h("fieldset", { class: "stack", disabled: !mayAdminister() }, fields);
    return card("", "", form(editable, mayAdminister() && submit("Save"), save));
  });
}

/** @type {[id: string, name: string, view: (name: string, signal: AbortSignal) => Child][]} */
const VIEWS = [
  ["", "Overview", overview],
  ["settings", "Settings", settings],
  ["call", "Call and query", procedureView],
  ["rows", "Private data", rowsView],
  ["logs", "Logs", logsView],
];

/** @param {Visit} visit */
export function modulePage({ query, signal }) {
  const name = query.get("name") ?? "";
  const views = VIEWS.filter(([id]) => session.isRoot || id === "call");
  const [shown, , view] = views.find(([id]) => id === query.get("view")) ?? views[0];
  const links = tabs(
    views.map(([id, text]) => [text, href("modules/module", { name, view: id }), id === shown]),
  );
  return [
    heading(name, link("#/modules", "All modules")),
    links,
    h("div", "stack", view(name, signal)),
  ];
}
