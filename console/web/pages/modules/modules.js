// The installed modules with their cost, and installation from the standard library or a file.

import { call } from "../../api/client.js";
import { digestName } from "../../lib/bytes.js";
import { count, latency, size } from "../../lib/format.js";
import { go, href } from "../../lib/route.js";
import { mayAdminister, session } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { button, live } from "../../ui/feedback.js";
import { confirmDanger, field, form, input, submit } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, card, code, heading, link, row, state, table } from "../../ui/parts.js";
import { installOwn, installStandard } from "./install.js";
import { grantList, statusBadge, total } from "./parts.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

const POLL_MS = 2000;
const LEAD = "Modules validate writes, react to them and serve calls, inside the transaction.";
/** @type {Column[]} */
const COLUMNS = [
  "Module",
  "Status",
  ["Grants", "wide"],
  ["Runs", "number"],
  ["Failures", "number"],
  ["Time", "number wide"],
];
/** @type {Column[]} */
const UPLOAD_COLUMNS = ["Upload", ["Size", "number wide"], ["Actions", "controls"]];

/** @param {Api.Modules} installed @param {Api.ModuleWork[]} works */
function installedCard({ modules = [], components = [] }, works) {
  const rows = modules.map((module) => {
    const { name, digest } = module;
    const own = works.filter((work) => work.name === name);
    const title = [
      link(href("modules/module", { name }), h("strong", "", name)),
      h("div", "hint", components.find((it) => it.digest === digest)?.version),
    ];
    const cost = [
      count(total(own, "runs")),
      count(total(own, "failures")),
      latency(total(own, "time_us") / 1e6),
    ];
    return row(COLUMNS, name, [title, statusBadge(module), grantList(module), ...cost]);
  });
  const none = state(
    "module",
    "No modules yet",
    "Install one from the standard library, or upload your own.",
  );
  return card("Installed", "", rows.length > 0 ? table("Installed modules", COLUMNS, rows) : none);
}

/**
 * The components that no module uses, or would use after a rollback.
 * @param {Api.Modules} listed @param {() => unknown} refresh
 */
function uploadsCard({ modules = [], components = [] }, refresh) {
  const used = modules.flatMap(({ digest, previous }) => [digest, previous]);
  const rows = components
    .filter(({ digest }) => !used.includes(digest))
    .map(({ digest, name, version = "", size_bytes, refusal }) => {
      const title = name ? `${name} ${version}` : "Not compiled";
      const remove = () =>
        confirmDanger("Remove the upload", "Remove", "No installed module changes.", () =>
          call("Module/Discard", { digest }),
        ).then(refresh);
      return row(UPLOAD_COLUMNS, digest, [
        [h("strong", "", title), h("div", "hint", refusal ?? code(digestName(digest)))],
        size(size_bytes),
        mayAdminister() && button("Remove", remove, "small risky", `Remove the upload ${title}`),
      ]);
    });
  return (
    rows.length > 0 &&
    card("Uploaded, and not installed", "", table("Uploads", UPLOAD_COLUMNS, rows))
  );
}

/** @param {{ name: string, summary: string }[]} library @param {Api.Module[]} modules */
function libraryCard(library, modules) {
  const items = library.map(({ name, summary }) => {
    const install = () => installStandard(name);
    const isInstalled = modules.some((module) => module.name === name);
    const action = isInstalled
      ? badge("good", "Installed")
      : mayAdminister() && button("Install", install, "small", `Install ${name}`);
    return h("li", "", h("div", "", h("h3", "", name), action), h("p", "muted", summary));
  });
  return card("Standard library", "", h("ul", "tiles", items));
}

/** Only the root role may list modules, but other roles may be allowed to call one. */
function openByName() {
  const name = input({ required: true });
  const hint = "Only the root role can list modules. You can call those that your roles allow.";
  return card(
    "",
    "",
    form(field("Module", name, hint), submit("Open"), () =>
      go(href("modules/module", { name: name.value })),
    ),
  );
}

/** @param {Visit} visit */
export function modulesPage({ signal }) {
  if (!session.isRoot) return [heading("Modules", LEAD), openByName()];
  const view = live(
    signal,
    () => POLL_MS,
    async () => {
      const [installed, { works = [] }, library] = await Promise.all([
        call("Module/List", {}, { signal }),
        call("Module/Statistics", {}, { signal }),
        call("library", {}, { signal }),
      ]);
      return [
        installedCard(installed, works),
        uploadsCard(installed, view.refresh),
        libraryCard(library.modules, installed.modules ?? []),
      ];
    },
  );
  return [
    heading("Modules", LEAD, mayAdminister() && button([icon("upload"), "Upload"], installOwn)),
    view.element,
  ];
}
