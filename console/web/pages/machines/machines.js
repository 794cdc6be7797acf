// The state machines: where each is in its life cycle, and the next step, above the live traffic.

import { LONG, call, chunks } from "../../api/client.js";
import { digestName, fromFile } from "../../lib/bytes.js";
import { count, hexId, size } from "../../lib/format.js";
import { memberName } from "../../state/cluster.js";
import { mayAdminister, session } from "../../state/session.js";
import { CHARTS, charts } from "../../ui/chart.js";
import { h } from "../../ui/dom.js";
import { button, live, toast } from "../../ui/feedback.js";
import { ask, chosenFile, confirmDanger, field, input } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, card, code, heading, notice, rootOnly } from "../../ui/parts.js";
import { absentVoters, lifeCycle, readiness, stageOf, titleOf } from "./life-cycle.js";
import { shadowRun } from "./shadow.js";

/**
 * @import { Visit } from "../../lib/route.js"
 * @import { Tone } from "../../ui/parts.js"
 * @import { Stage } from "./life-cycle.js"
 */

const POLL_MS = 1000;
/**
 * In the order of the page.
 * @type {Record<Stage, [Tone, string]>}
 */
const STAGES = {
  probation: ["warn", "Active, on probation"],
  migrating: ["warn", "Active, migrating"],
  finalised: ["good", "Active"],
  previous: ["neutral", "Rollback target"],
  ready: ["info", "Ready"],
  uploaded: ["neutral", "Not ready"],
  uploading: ["neutral", "Uploading"],
};

/** @param {{ data: Api.Base64 }[]} component Empty for the member's built-in state machine. */
async function put(component) {
  const { digest, machines } = await call("Machine/Put", component, LONG);
  toast(
    digest === machines.active
      ? "This state machine is already active."
      : "Uploaded. Every member now prepares it.",
  );
}

function upload() {
  const picker = input({ type: "file", required: true, accept: ".wasm" });
  const fields = field(
    "Component",
    picker,
    "A .wasm file. Uploading does not change the active state machine.",
  );
  return ask({ title: "Upload a state machine", verb: "Upload" }, fields, async () =>
    put(chunks(await fromFile(chosenFile(picker)))),
  );
}

/** @param {Api.Machines} machines @param {Api.Base64 | undefined} digest */
const titleIn = ({ components = [] }, digest) =>
  titleOf(
    components.find((it) => it.digest === digest) ?? {
      digest: "",
      name: "the built-in state machine",
    },
  );

/**
 * Every change names the active state machine that the user saw, so it fails if that was replaced.
 */
const CHANGES = {
  /** @param {Api.Machines} machines @param {Api.Component} component */
  activate({ active, components = [] }, component) {
    const own = components.find((it) => it.digest === active && it.library && !component.library);
    const absent = absentVoters(component);
    const text = h(
      "p",
      "",
      "All members switch at the same log index, and clients stay connected. You can roll back until you finalise.",
      own && h("strong", "", ` This drops the rules of your own ${titleOf(own)}.`),
      absent.length > 0 &&
        h(
          "strong",
          "",
          ` ${absent.map(memberName).join(" and ")} has not tried it, and must run it to serve again.`,
        ),
    );
    return ask({ title: `Activate ${titleOf(component)}`, verb: "Activate" }, text, async () => {
      const request = { digest: component.digest, without_members: absent.map((id) => hexId(id)) };
      await call("Machine/Activate", { ...request, expected_active: active }, LONG);
      toast(`${titleOf(component)} is active.`);
    });
  },
  /** @param {Api.Machines} machines */
  rollBack(machines) {
    const { active, previous } = machines;
    const text = h(
      "p",
      "",
      `${titleIn(machines, previous)} takes over from ${titleIn(machines, active)}. Writes made since the activation are kept.`,
    );
    return ask({ title: "Roll back", verb: "Roll back" }, text, async () => {
      await call("Machine/Rollback", { expected_active: active }, LONG);
      toast("Rolled back.");
    });
  },
  /** @param {Api.Machines} machines */
  finalise(machines) {
    const { active, previous } = machines;
    const text = `The rows are migrated to the schema of ${titleIn(machines, active)}. You can no longer roll back to ${titleIn(machines, previous)}.`;
    return confirmDanger("Finalise", "Finalise", text, async () => {
      await call("Machine/Finalise", { expected_active: active }, LONG);
      toast("Finalised.");
    });
  },
};

/** @param {Api.Machines} machines */
function migration({ migration, schema_version }) {
  const text = `From schema ${migration?.from_schema} to ${schema_version}: ${count(migration?.steps)} steps so far.`;
  if (!migration?.failure) return notice("info", "Migrating while the cluster serves", text);
  return notice(
    "bad",
    "The migration has stopped",
    `${migration.failure} Activate another state machine with this schema to resume it.`,
  );
}

/** What needs an operator, apart from a migration. @param {Api.Machines} machines */
function problems({ rolled_back, maintenance_failure, request_failure, components = [] }) {
  const failed = components.find(({ digest }) => digest === rolled_back?.machine);
  const reason = rolled_back?.cause === "QUERY" ? "it failed on a read" : rolled_back?.fault;
  return [
    rolled_back?.cause &&
      notice(
        "bad",
        `${failed ? titleOf(failed) : "A state machine"} was rolled back automatically`,
        `At entry ${rolled_back.index}: ${reason}. Its rules no longer apply.`,
      ),
    request_failure &&
      notice(
        "bad",
        "A request has failed in this state machine",
        `On ${request_failure}. Unless it exceeded a limit, deploy a fix with the same schema.`,
      ),
    maintenance_failure &&
      notice(
        "bad",
        "A maintenance step fails, so no compaction can end",
        `${maintenance_failure}. Run `,
        code("instarctl machine repair"),
      ),
  ];
}

/** @param {Api.Component} component */
function warnings(component) {
  return [
    component.obstacle && notice("warn", "It cannot take over", component.obstacle),
    component.outdated_library &&
      notice(
        "warn",
        "Its library is old",
        `It is ${component.outdated_library}. In its project, run `,
        code("instarctl machine update"),
      ),
  ];
}

/**
 * The buttons of a state machine.
 * @param {Api.Machines} machines @param {Api.Component} component
 * @param {() => Promise<unknown>} shadow @param {() => unknown} refresh
 */
function nextSteps(machines, component, shadow, refresh) {
  const [stage, { digest }] = [stageOf(machines, component), component];
  const step = (
    /** @type {string} */ text,
    /** @type {() => Promise<unknown>} */ action,
    kind = "",
  ) => button(text, () => action().then(refresh), `small ${kind}`);
  const absent = absentVoters(component);
  const without_members = absent.map((id) => hexId(id));
  const isPending = stage === "uploaded" && !component.obstacle;
  const waitsOnlyForAbsent = component.voters?.every(
    (it) => it.ready || absent.includes(it.member_id),
  );
  return [
    isPending &&
      !waitsOnlyForAbsent &&
      step("Prepare", () => call("Machine/Prepare", { digest, without_members }, LONG)),
    isPending &&
      waitsOnlyForAbsent &&
      step(`Activate without ${absent.map(memberName).join(" and ")}`, () =>
        CHANGES.activate(machines, component),
      ),
    stage === "ready" && step("Shadow run", shadow),
    stage === "ready" && step("Activate", () => CHANGES.activate(machines, component), "primary"),
    stage === "probation" && step("Roll back", () => CHANGES.rollBack(machines)),
    stage === "probation" && step("Finalise", () => CHANGES.finalise(machines), "primary"),
  ];
}

/** @param {Visit} visit */
export function machinesPage({ signal }) {
  const lead =
    "Replace the logic of the cluster while it serves: no restart, and no failed request.";
  if (!session.isRoot) return [heading("State machines", lead), rootOnly()];
  const report = h("div", "stack");
  /** @param {Api.Machines} machines @param {Api.Component} component */
  const machineCard = (machines, component) => {
    const [stage, { digest }] = [stageOf(machines, component), component];
    const shadow = () => shadowRun(component, report, signal);
    const actions = nextSteps(machines, component, shadow, view.refresh);
    const showsSteps =
      stage === "finalised" ? machines.components?.length === 1 : stage !== "previous";
    const about = h(
      "div",
      "hint",
      h("div", "", `Schema ${component.schema_version ?? 0} · ${size(component.size_bytes)}`),
      code(digestName(digest)),
    );
    const body = h(
      "div",
      "body",
      showsSteps && lifeCycle(stage),
      digest === machines.active && problems(machines),
      digest === machines.active && machines.migration && migration(machines),
      warnings(component),
      readiness(component, stage),
      about,
    );
    const shown = card(
      [titleOf(component), " ", badge(...STAGES[stage])],
      mayAdminister() && actions,
      body,
    );
    shown.dataset.key = digest;
    return shown;
  };
  const view = live(
    signal,
    () => POLL_MS,
    async () => {
      const machines = await call("Machine/List", {}, { signal });
      const place = (/** @type {Api.Component} */ it) =>
        Object.keys(STAGES).indexOf(stageOf(machines, it));
      return (machines.components ?? [])
        .toSorted((a, b) => place(a) - place(b))
        .map((it) => machineCard(machines, it));
    },
  );
  const actions = mayAdminister() && [
    button("Upload the built-in one", () => put([]).then(view.refresh)),
    button([icon("upload"), "Upload"], () => upload().then(view.refresh), "primary"),
  ];
  const traffic = charts([CHARTS.writes, CHARTS.errors, CHARTS.writeLatency], signal);
  return [
    heading("State machines", lead, actions),
    h("div", "beside", h("div", "stack", view.element, report), traffic),
  ];
}
